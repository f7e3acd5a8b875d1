"""Compares the health that a node reports with what its clients experience, under random faults.

``scenario`` generates a site and a fault from ``faults``, ``site`` runs it with a real daemon, clients and servers, and ``judge``
compares the clients' results with the node's health route. No fault has a list of expected problems.
"""
