"""The steps of the drill, with one module per topic. ``relevo.lab.drill`` defines their order.

steps     start, scheduling, server_failures, failover (VRRP), ecmp (BGP), verify_mail_and_logs
shared    context (the running cluster), expectations (derived from its configuration, and the expected emails)
"""
