"""The tick: one round of receiving, processing and sending.

`phases` defines its order. `runner` monitors a tick, and ticks the agents and bridges that the peer
hosts.
"""
