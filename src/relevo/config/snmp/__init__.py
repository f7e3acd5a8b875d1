"""SNMP: the keywords of the AgentX subagent, and its model."""
