"""Differential test of the configuration language: Relevo's model must have the same values as keepalived's dump.

| Module | Purpose |
|---|---|
| ``generate``, ``mutate`` | produce a file from a seed |
| ``keepalived``, ``dump.c`` | parse files with the installed keepalived, in a sandbox |
| ``keepalived_values``, ``relevo_values`` | convert keepalived's dump and Relevo's model to values with the same labels |
| ``known_differences`` | intended differences, each with its row in docs/reference/keepalived-differences.md |
| ``equivalent_file`` | rewrites a file so that keepalived does what a known difference expects of Relevo |
| ``compare`` | compares the values, and shrinks a differing file to the relevant lines |

To run other seeds or your own files, see ``python -m tests.interop.config_differential --help``.
"""
