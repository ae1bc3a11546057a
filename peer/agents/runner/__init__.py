"""Begin a turn, run it in a process of its own, and record its result.

    lifecycle  A turn's beginning, end and cancellation, as they affect its causes.
    control    The owner's pause, resume and cancel from another machine.
    launcher   A tick's work for an agent, and the start of the process.
    __main__   The entry point of that process.
    context    The running turn: its environment, its log, and the reasons to stop it.
    restricted The same for a turn that answers a linked cluster.
    identity   The variables with which a process acts as the agent in a turn.
    command    The runner for a command or a Python function (`peer.interfaces.api.function`).
    check      The entry point of a routine's check (`peer.agents.routines.checks`).
    ticker     The ticks that both processes run for the layer that has started them.

`engine` takes a turn with an engine. `conversations` keeps its sessions for a repeat, and
`protection` keeps it from changing its own instructions.
"""
