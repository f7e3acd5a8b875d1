"""The built packages on the kernels, architectures and Python versions that users have."""

PLATFORMS = ("6.1-amd64", "6.12-amd64", "6.1-arm64")
"""The kernel and the architecture of each guest."""
