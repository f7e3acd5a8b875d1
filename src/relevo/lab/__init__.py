"""The lab: the cluster of given configuration files on one machine, and a drill that takes it through an administrator's checks.

the files       sealing (nothing reaches beyond the lab) → topology (which machines) → rewrite (fit for the stage)
the machines    stages: namespaces, or loopback addresses
what runs       cluster starts and stops: processes, servers, routing, dashboards
the checks      drill runs the steps, which send their requests through client
"""
