"""Whether the clients of each service are served, according to the data plane's counters.

history             the outcomes of each service's clients; the only code that compares successive readings
outage_rule         the level and the cause of ``clients_not_served``
diagnosis           the state machine of that problem: when to diagnose a service, and which evidence still applies
direct_paths        that problem for DR and TUN services whose clients cannot be observed
traffic_problems    the rules of ``clients_refused`` and ``handshakes_failing``
monitor             the balancer component: passes the readings to these modules, starts diagnoses and raises the problems
"""
