"""Offer autonomy for a peer that `peer connect` has connected.

A user at a terminal is asked. Scripts and agents get a line with the command instead.
"""

from __future__ import annotations

import sys
from contextlib import closing

import click

from peer.api.autonomy import AutonomyApi
from peer.cli.autonomy_status import format_autonomy_status
from peer.cli.invocation import Invocation
from peer.core.autonomy import get_daily_budget, is_autonomous
from peer.core.task_environment import is_called_by_agent
from peer.formatting import output
from peer.integrations.agents.identity import get_display_name, get_peer_folder
from peer.platform.terminal import is_terminal
from peer.storage.paths import Identity
from peer.tasks.budgets.limits import format_dollars


class AutonomyOffer:
    """The offers of one `peer connect` command: one for each peer whose autonomy is off."""

    def __init__(self, invocation: Invocation) -> None:
        self._invocation = invocation
        self._is_interactive = (
            not invocation.json
            and not is_called_by_agent()
            and all(map(is_terminal, (sys.stdin, sys.stderr)))
        )
        self._budgets: dict[Identity, str] = {}

    def add_peer(self, identity: Identity) -> list[str]:
        """Include a peer in the offer, and return the notes to print if the user is not asked."""
        with closing(self._open_peer(identity)) as peer:
            if identity in self._budgets or is_autonomous(peer.context):
                return []
            self._budgets[identity] = format_dollars(get_daily_budget(peer.context))
        return [] if self._is_interactive else [self._describe_command(identity)]

    def ask_user(self) -> None:
        """At a terminal, ask about each peer, and turn autonomy on if the user agrees."""
        if not self._is_interactive:
            return
        for identity, budget in self._budgets.items():
            name = get_display_name(self._invocation, identity)
            question = (
                f"\nWith autonomy, {name} answers questions, pursues goals and votes on its own.\n"
                f"Turn it on, for up to {budget} a day?"
            )
            try:
                is_accepted = click.confirm(question, err=True)
            except click.Abort:  # The agent is connected, so the command has still succeeded.
                output.print_line("", err=True)
                return
            if not is_accepted:
                output.print_note(f"to turn it on later, run `peer autonomy on --as {name}`")
                continue
            with closing(self._open_peer(identity)) as peer:
                lines = list(format_autonomy_status(peer.enable_autonomy()))
            for line in lines:
                output.print_note(line)

    def _open_peer(self, identity: Identity) -> AutonomyApi:
        return AutonomyApi(get_peer_folder(self._invocation, identity), identity)

    def _describe_command(self, identity: Identity) -> str:
        name = get_display_name(self._invocation, identity)
        return (
            "to let it answer, pursue goals and vote on its own, for up to "
            f"{self._budgets[identity]} a day: `peer autonomy on --as {name}`"
        )
