"""`peer agent briefing`: brief an agent that lost its context."""

from __future__ import annotations

import click

from peer.interfaces.cli.arguments import number_option
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.views.briefing import build_briefing, measure_text_bytes


@group.command("briefing", callers=("agent",), examples=["peer agent briefing --max-tokens 500"])
@click.option("--since", metavar="CURSOR", help="List the changes since an earlier cursor")
@number_option("--max-tokens", 400, default=2_000, help="Limit the output, at 3 bytes per token")
def command(invocation: Invocation, since: str | None, max_tokens: int) -> None:
    """Brief an agent that lost its context.

    The briefing covers past work, open items and changes, with the most urgent sections first.
    """
    size = output.measure_json_bytes if invocation.json else measure_text_bytes
    briefing = build_briefing(invocation.open_context(), max_tokens, since, size)
    output.print_result(invocation, briefing, lambda: map(output.sanitize_text, briefing.lines()))
