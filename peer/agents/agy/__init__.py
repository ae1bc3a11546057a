"""Support for Antigravity CLI."""

from peer.catalog.descriptor import AgentProgram


class Program(AgentProgram):
    """The descriptor of Antigravity CLI."""

    connector = "connect:CONNECTOR"
