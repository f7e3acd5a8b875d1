"""The lab: the cluster of given configuration files on one machine, and a drill that takes it through an administrator's checks.

``sealing`` takes out of the files what would reach beyond the lab, ``topology`` derives the machines from them, ``rewrite``
adapts a file to the stage, ``stages`` provides the machines (``namespaces``, or plain loopback addresses), ``servers`` is what
runs on them, ``cluster`` starts and stops everything (``processes``; ``routing`` where directors announce their addresses),
``client`` sends requests and measures, ``drill`` runs the checks (``failover`` those of directors, ``spread`` those of directors
that work at the same time, ``context`` what they share).
"""
