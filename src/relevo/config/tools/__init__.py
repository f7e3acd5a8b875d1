"""Tools that work on whole files: formatting, linting, generating the peer's file, and comparing the files of two nodes."""
