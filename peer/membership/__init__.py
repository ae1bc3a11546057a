"""The membership of a cluster.

The modules manage a peer's own membership: join, leave, rekey, repair and follow a move. `stewards`
has everything that needs a steward's key, such as signing a roster or admitting a peer.
"""
