"""Workers: short-lived processes that run one peer's tasks and exit when none is left.

`loop` is the main loop, `methods` runs each kind of task, and `agent_run` runs an engine. A dead
worker is detected by the kernel lock of its slot, never by a timeout.
"""
