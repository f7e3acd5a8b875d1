"""Alerts: email, webhooks, notify scripts, FIFOs and the log. ``dispatch`` decides which events cause which alerts."""
