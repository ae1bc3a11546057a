"""A peer's private home: its keys, database and settings, and its access to the shared folder.

`local_peer` opens a peer, and `shared_folder` selects the backend. `manifest` and
`extension_points` define how extensions attach to the core. This package makes no decisions about
messages, membership or permissions.
"""
