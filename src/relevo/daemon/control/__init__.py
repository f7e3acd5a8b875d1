"""Handles requests that arrive through the control socket or as signals."""
