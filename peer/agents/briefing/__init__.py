"""Prepare what a turn is told.

models    `TurnBriefing` and its typed rows, which are also the JSON in `$PEER_TURN`.
builder   Collect that data, with the rows from `insights` and `peer.agents.teammates`.
prompt    Fit it into its size, and write it as text, with the past from `history`.
commands  Make the shell commands in that text act as the agent in any shell.

`restricted` replaces these steps for a turn that answers a linked cluster.
"""
