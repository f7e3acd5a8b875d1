"""The lab runs a cluster from its configuration files on one host. The drill tests that cluster as an administrator would.

configuration   sanitise_config (no effects outside the lab) → networks and topology (hosts)
                → adapt_config (changes for the backend)
hosts           backends: network namespaces or loopback addresses
processes       cluster starts and stops the daemons, the servers and BIRD; dashboards relays the web pages
commands        run_in_host runs a user's command in a host of a running lab
tests           drill runs the steps, which send their requests through client
"""
