"""A read-only SNMP subagent with keepalived's MIBs and traps. ``relevo.daemon.snmp`` runs it in a worker.

subagent ── connects, registers the MIBs, and delivers the traps
├── session ─── one AgentX connection to snmpd
├── requests ── responds to GET, GETNEXT, GETBULK and SET
│   ├── tables ─────── finds the variable at or after an OID
│   ├── mibs/ ──────── the tables of each MIB
│   └── node_state ─── the configuration and the cached snapshots that the tables format
└── traps ───── formats events as traps
"""
