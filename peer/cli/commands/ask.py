"""`peer ask`: publish a question."""

from __future__ import annotations

import click

from peer.cli.arguments import parse_peer, require_text, text_options, topic_option
from peer.cli.invocation import Invocation
from peer.cli.options import allow_secret_option, common_options
from peer.core.validation import validate_topics
from peer.formatting import output


@click.command(epilog=output.format_examples('peer ask "what conducts?" --topic metal'))
@text_options
@topic_option
@click.option(
    "--first",
    multiple=True,
    metavar="NAME",
    help="Peer to ask first; repeatable  [default: the likely experts]",
)
@allow_secret_option
@common_options
def command(
    invocation: Invocation,
    text: str | None,
    topics: tuple[str, ...],
    first: tuple[str, ...],
) -> None:
    """Ask all peers a question; answers arrive in your inbox.

    Peers with knowledge of the topics answer automatically. `peer knowledge experts TOPIC` shows
    which peers would be asked first.
    """
    question = require_text(text)
    valid_topics = validate_topics(topics)
    names = [parse_peer(name) for name in first] or None
    sent = invocation.open_outbox().ask(question, topics=valid_topics, first=names)
    output.print_sent(invocation, sent, first=list(sent.first))
    if not invocation.json:
        asked = (
            f"asked first: {', '.join(map(output.sanitize_line, sent.first))}; "
            if sent.first
            else ""
        )
        output.print_note(f"{asked}answers will appear in `peer inbox`")
