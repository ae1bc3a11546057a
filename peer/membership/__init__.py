"""Manage a peer's own membership: join, leave, rekey, repair and follow a move.

Admitting a peer needs a steward's key and is in `peer.membership.stewards.admission`.
"""
