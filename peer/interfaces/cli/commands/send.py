"""`peer send`: send a message to named peers or to all."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import click

from peer.interfaces.cli.arguments import (
    number_option,
    parse_item_id,
    parse_path,
    require_text,
    text_options,
    topic_option,
)
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand, allow_secret_option
from peer.interfaces.formatting import output
from peer.kernel.base.validation import parse_duration_ms, validate_timeout, validate_topics
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from peer.kernel.mail.replies import Stage
    from peer.kernel.mail.send import Kind


@click.command(
    cls=PeerCommand,
    examples=[
        'peer send librarian "hello"',
        'peer send --as core librarian,scout "hello" --priority 3',
        'peer send scout "the nightly build is broken" --expires 12h --priority 0',
        'peer send librarian/shop "is the migration merged?" --kind question',
        "peer send all --file news.txt",
        'peer send librarian "what conducts?" --wait answer',
        'peer send librarian "the figures" --attach figures.csv',
    ],
)
@click.argument("to")
@text_options
@click.option(
    "--kind",
    type=click.Choice(["note", "question", "alert"]),
    help="Kind of message  [default: note, or question with --wait answer]",
)
@topic_option
@click.option(
    "--reply-to",
    metavar="ID",
    callback=parse_item_id,
    help="ID of the message to reply to",
)
@number_option("--priority", 0, 4, default=2, help="From 0 (most urgent) to 4")
@click.option(
    "--expires",
    metavar="TIME",
    help="Time to live, such as 12h  [default: 30d]",
)
@click.option(
    "--attach",
    "paths",
    multiple=True,
    metavar="FILE",
    type=parse_path,
    help="Attach a file; repeatable",
)
@click.option("--encrypt", is_flag=True, hidden=True, help="Fail on an unencrypted network")
@click.option(
    "--wait",
    "stage",
    type=click.Choice(["received", "processed", "answer"]),
    help="Wait until all recipients have received, processed or answered the message",
)
@click.option(
    "--timeout",
    type=float,
    metavar="SECONDS",
    help="Time limit for --wait  [default: 60, or 600 for an answer]",
)
@allow_secret_option
def command(
    invocation: Invocation,
    *,
    to: str,
    text: str | None,
    kind: str | None,
    topics: tuple[str, ...],
    reply_to: str | None,
    priority: int,
    expires: str | None,
    paths: tuple[str, ...],
    encrypt: bool,
    stage: str | None,
    timeout: float | None,
) -> None:
    """Send TEXT to the comma-separated peers TO, or to `all`.

    Address a peer in a linked cluster as `core@plant.eu`, and one open agent session of a peer as
    `core/shop`. `squad:dev` sends a copy to each other member of the squad dev.

    The message is delivered at once if the shared folder is reachable, and otherwise by a later
    tick; it is never lost. The ID of each message is printed. You are notified if it is not
    received within a week or before it expires. If it will wake no agent, the reason is printed.

    With --wait answer, the answer is printed too.
    """
    recipients = _parse_recipients(to, waiting=stage is not None)
    kind = kind or ("question" if stage == "answer" else "note")
    default_timeout_s = 600.0 if stage == "answer" else 60.0
    timeout_s = validate_timeout(default_timeout_s if timeout is None else timeout)
    expires_ms = None if expires is None else parse_duration_ms(expires, "--expires")
    message = require_text(text)
    valid_topics = validate_topics(topics)
    if valid_topics and kind != "question":
        raise UsageError(
            "--topic requires --kind question; to publish an insight, use `peer knowledge add`"
        )
    peer = invocation.open_outbox()
    sent = peer.send(
        recipients,
        message,
        kind=cast("Kind", kind),
        topics=valid_topics,
        attach=paths,
        encrypt=encrypt,
        priority=priority,
        reply_to=reply_to,
        expires_ms=expires_ms,
    )
    not_woken = peer.explain_wakes(sent, is_reply=bool(reply_to))
    if stage == "answer" and sent.state != "held":
        from peer.interfaces.cli.answers import print_answers

        print_answers(invocation, peer, sent, not_woken, timeout_s)
        return
    output.print_sent(invocation, sent, not_woken)
    if stage is not None:
        peer.wait(sent.ids, cast("Stage", stage), timeout_s)
        if not invocation.json:
            output.print_note(f"{stage} by {', '.join(sent.to)}")


def _parse_recipients(to: str, *, waiting: bool) -> list[str]:
    """Split and validate a comma-separated list of recipients."""
    names = [name.strip() for name in to.split(",")]
    if not all(names):
        raise UsageError(f"empty name in recipients {to[:80]!r}; use the form core,librarian")
    if "all" in names and len(names) > 1:
        raise UsageError("`all` already includes every peer; remove the other recipients")
    if waiting and names == ["all"]:
        raise UsageError("broadcasts are not acknowledged; remove --wait")
    return names
