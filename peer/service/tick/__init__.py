"""The tick: one round of receiving, processing and sending. `phases` defines its order."""
