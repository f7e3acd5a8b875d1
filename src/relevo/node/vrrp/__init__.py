"""The decisions about virtual routers: who is master, and what this node has on its interfaces."""
