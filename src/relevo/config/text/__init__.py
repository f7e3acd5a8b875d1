"""The text layer of the compiler: tokenizer, includes, macros, block structure, source positions and diagnostics."""
