"""Shared knowledge: insights, belief in them, search and experts.

Everything in this package is derived from signed items and does not depend on their order of
arrival. The reputation of a peer is computed in `peer.knowledge.reputation`.
"""
