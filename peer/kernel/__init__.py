"""The kernel: a peer's home, the bus over the shared folder, mail, heartbeats and the tick.

`manifest` and `extension_points` define how extensions attach to the core.
"""
