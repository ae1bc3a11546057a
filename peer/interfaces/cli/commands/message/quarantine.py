"""The group `peer message quarantine`."""

from peer.interfaces.cli.commands.message import group
from peer.interfaces.cli.invocation import Invocation


@group.group("quarantine", examples=["peer message quarantine list"])
def command(invocation: Invocation) -> None:
    """Inspect rejected files and messages."""
