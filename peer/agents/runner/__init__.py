"""The process that runs one turn of an agent, and records its result.

__main__     The entry point, which a tick starts (`peer.agents.turns.launcher`).
context      The running turn: its environment, its log, and the reasons to stop it.
command      The runner for a command, and for a Python function in a process of its own.
function     The entry point of that process.

An extension supplies the runner for engines, at the point `runners`.
"""
