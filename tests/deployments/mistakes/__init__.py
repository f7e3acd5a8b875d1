"""Compares the result of ``relevo reload --all-nodes --copy`` with what clients experience, for generated mistakes.

``generate`` derives the mistakes from the file of a deployment, and ``judge`` applies each of them. No mistake has an expected
result: a verified change after which a client fails is a fault, and so is the refusal of a harmless one.
"""
