"""The dashboard, HTTP API and metrics of a running daemon. They run in an unprivileged process."""
