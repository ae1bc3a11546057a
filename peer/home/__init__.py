"""Foundations that every other package uses: the local peer, clock, keys, locks and settings.

`local_peer` opens a peer, and `shared_folder` selects the shared-folder backend. This package makes
no decisions about messages, membership or permissions.
"""
