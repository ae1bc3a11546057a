"""Mentoring, voting, the summaries of regions, and the routing of questions by sketches."""

from peer.kernel.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    tables = "schema.sql"
    item_kinds = {"proposal": "wire.voting:Proposal", "vote": "wire.voting:Vote"}
    commands = {
        "charter vote": "commands.vote:command",
        "network clusters": "commands.clusters:command",
    }
