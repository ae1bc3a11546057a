"""The parts from which each agent program's `connect` module describes its settings.

`peer.extensions.sessions.hooks` applies those descriptions.
"""
