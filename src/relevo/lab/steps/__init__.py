"""The steps of the drill, in a module for each topic. ``relevo.lab.drill`` puts them in order.

the steps       start, balance, outages (of servers), failover (VRRP), spread (BGP), records (mails and logs)
they share      context (the running cluster), files (what its configuration implies), expected (the mails that are due)
"""
