"""The judge of the language: keepalived says what a file means, and our model must have the same values.

| | |
|---|---|
| ``generate``, ``mutate`` | files by seed |
| ``keepalived``, ``dump.c`` | the installed keepalived reads them, shut in |
| ``theirs``, ``ours`` | its dump and our model, as values under the same names |
| ``known`` | the differences that are on purpose, each with its row of docs/reference/keepalived-differences.md |
| ``judge`` | compares, and shrinks a file that differs to the lines that matter |

``python -m tests.interop.config_differential --help`` runs other seeds than the tests, and files of your own.
"""
