"""Encoders and decoders for wire formats.

A packet decoder returns the value or the reason for rejecting the packet, and never raises. Decoders of kernel replies raise
``Malformed``.
"""
