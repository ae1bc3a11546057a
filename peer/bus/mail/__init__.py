"""User-level messaging: send, read, reply, search, trace, cancel and erase.

Reliable transport is the job of `peer.bus.delivery`.
"""
