"""`peer ask`: publish a question."""

from __future__ import annotations

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.typed import checked_peer, checked_topics, text_options, topic_option, whole_text
from peer.cli.where import Where


@click.command(epilog=output.examples('peer ask "what conducts?" --topic metal'))
@text_options
@topic_option
@click.option(
    "--first", multiple=True, metavar="NAME",
    help="Whom to ask first; by default those who most likely know",
)  # fmt: skip
@common
def command(
    where: Where,
    text: str | None,
    topics: tuple[str, ...],
    first: tuple[str, ...],
) -> None:
    """Ask everybody a question; answers come to your inbox.

    Peers that know something about its topics answer automatically. `peer knowledge experts TOPIC`
    shows who would be asked first.
    """
    said, about = whole_text(text), checked_topics(topics)
    names = [checked_peer(name) for name in first] or None
    sent = where.writing().ask(said, topics=about, first=names)
    output.sent(where, sent, first=list(sent.first))
    if not where.json:
        asked = f"asked first: {', '.join(map(output.line, sent.first))}; " if sent.first else ""
        output.aside(f"{asked}answers come to `peer inbox`")
