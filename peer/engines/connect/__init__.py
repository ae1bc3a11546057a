"""The parts from which each agent program's `connect` module describes its settings.

The hooks of open sessions apply those descriptions.
"""
