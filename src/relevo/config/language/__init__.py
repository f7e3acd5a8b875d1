"""The keyword framework: argument types, defaults, inheritance, evaluation and keepalived compatibility."""
