"""How far a peer relies on others, by its own experience with them.

The formula is `soma_protocol.reputation`; this room gathers the evidence for it from the home.
"""
