"""The process that runs one turn of an agent, and records its result.

__main__     The entry point, which a tick starts (`peer.agents.turns.launcher`).
context      The running turn: its environment, its log, and the reasons to stop it.
command      The runner for a command, and for a Python function in a process of its own.
function     The entry point of that process.
engine       The runner for agent programs and model APIs, in the sandbox.
engine_run   One conversation of one engine.
confinement  Its sandbox and MCP servers.
"""
