"""Everything that a user waits for: commands, moves of the VIP, the API, the metrics and the dashboard; also memory and idle CPU.

Each *subject* is a build of Relevo or another program, with hosts of its own. All subjects of a size run at the same time, and
the rounds of each row alternate between them. A subject without a counterpart for a row leaves its cell empty.
"""
