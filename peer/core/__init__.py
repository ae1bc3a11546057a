"""Foundations that every other package uses: the peer context, clock, keys, locks and settings.

`context` opens a peer, and `shared_folder` selects the shared-folder backend. This package makes no
decisions about messages, membership or permissions.
"""
