"""`peer demo`: the `scenes` of a small network, which `run` plays and the `narrator` prints.

Each `machine` is a directory that runs the real commands in its `console`, whose clock `past` sets
back. The `cast` lists the agents, whose script is in `agents`. The `bank` receives the payment.
"""
