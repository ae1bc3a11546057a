"""`peer ask`: publish a question."""

from __future__ import annotations

import click

from peer.cli.arguments import parse_peer, require_text, text_options, topic_option, validate_topics
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(epilog=output.format_examples('peer ask "what conducts?" --topic metal'))
@text_options
@topic_option
@click.option(
    "--first",
    multiple=True,
    metavar="NAME",
    help="Whom to ask first; by default those who most likely know",
)
@common_options
def command(
    invocation: Invocation,
    text: str | None,
    topics: tuple[str, ...],
    first: tuple[str, ...],
) -> None:
    """Ask everybody a question; answers come to your inbox.

    Peers that know something about its topics answer automatically. `peer knowledge experts TOPIC`
    shows who would be asked first.
    """
    said = require_text(text)
    about = validate_topics(topics)
    names = [parse_peer(name) for name in first] or None
    sent = invocation.open_outbox().ask(said, topics=about, first=names)
    output.print_sent(invocation, sent, first=list(sent.first))
    if not invocation.json:
        asked = (
            f"asked first: {', '.join(map(output.sanitize_line, sent.first))}; "
            if sent.first
            else ""
        )
        output.print_note(f"{asked}answers come to `peer inbox`")
