"""The parts from which each agent program's `connect` module describes its settings.

`peer.integrations.agents` applies those descriptions.
"""
