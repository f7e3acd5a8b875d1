"""The built packages on the kernels, architectures and Python versions that users have."""
