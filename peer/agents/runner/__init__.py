"""The process that runs one turn of an agent, and records its result.

__main__     The entry point, which a tick starts (`peer.agents.runner.launcher`).
check        The entry point of a routine's check (`peer.agents.routines.checks`).
ticker       The ticks that both processes run for the layer that has started them.
context      The running turn: its environment, its log, and the reasons to stop it.
command      The runner for a command, and for a Python function as the command `peer --call`.

An extension supplies the runner for engines, at the point `runners`.
"""
