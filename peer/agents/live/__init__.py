"""The side of a running turn that faces its owner's chat. `peer.agents.watch` is the other side.

presence  Whether a chat with an agent is open, and what it has shown.
steering  Add the owner's chat messages to a running turn.
steps     Report a turn's steps to the machines that watch it.
"""
