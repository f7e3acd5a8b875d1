"""The control socket protocol: schema, server and client."""
