"""Predicts what the rules of nftables and iptables do with a packet of which only some fields are known."""
