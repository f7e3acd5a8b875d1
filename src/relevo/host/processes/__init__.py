"""Process management: starting, sandboxing and terminating processes."""
