"""`peer knowledge ask`: publish a question."""

from __future__ import annotations

import click

from peer.interfaces.cli.arguments import require_text, text_options, topic_option
from peer.interfaces.cli.commands.knowledge import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.kernel.base.validation import validate_topics


@group.command("ask", examples=['peer knowledge ask "what conducts?" --topic metal'])
@text_options
@topic_option
@click.option("--squad", metavar="SQUAD", help="Ask only this squad of yours")
@allow_secret_option
def command(
    invocation: Invocation,
    text: str | None,
    topics: tuple[str, ...],
    squad: str | None,
) -> None:
    """Ask all peers a question; answers arrive in your inbox.

    An insight that answers it is shown at once, or sent when a peer shares it. The agent of the
    peer most likely to know also researches it, unless you endorse such an answer first.
    """
    question = require_text(text)
    valid_topics = validate_topics(topics)
    sent = invocation.open_outbox().ask(question, topics=valid_topics, squad=squad)
    output.print_sent(
        invocation,
        sent,
        preferred_peers=list(sent.preferred_peers),
        answer=sent.answer,
        answer_id=sent.answer_id,
    )
    if not invocation.json:
        if sent.answer is not None:
            output.print_note("this peer already has a possible answer:")
            for line in format_quoted_text(sent.answer):
                output.print_note(line)
        if sent.answer_id is not None:
            short_id = sent.answer_id[: output.ID_CHARS]
            output.print_note(f"if it is right: `peer knowledge endorse {short_id}`")
        asked = (
            f"asked first: {', '.join(map(output.sanitize_line, sent.preferred_peers))}; "
            if sent.preferred_peers
            else ""
        )
        output.print_note(f"{asked}answers will appear in `peer inbox`")
