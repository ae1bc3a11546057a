"""`peer send`: write to peers, or to all."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import click

from peer.cli.arguments import (
    parse_duration_ms,
    parse_item_id,
    require_text,
    text_options,
    topic_option,
    validate_timeout,
    validate_topics,
)
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from peer.storage.paths import expand_user_path
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from peer.mail.replies import Stage
    from peer.mail.send import Kind


@click.command(
    epilog=output.format_examples(
        'peer send librarian "hello"',
        'peer send --as core librarian,scout "hello" --priority 3',
        'peer send scout "the build of tonight is broken" --expires 12h --priority 0',
        "peer send all --file news.txt",
        'peer send librarian "what conducts?" --kind question --topic metal --wait answer',
        'peer send librarian "the figures" --attach figures.csv --encrypt',
    )
)
@click.argument("to")
@text_options
@click.option(
    "--kind",
    type=click.Choice(["note", "question", "alert"]),
    default="note",
    help="What it is  [default: note]",
)
@topic_option
@click.option(
    "--reply-to",
    metavar="ID",
    callback=parse_item_id,
    help="The message that it answers or continues",
)
@click.option(
    "--priority",
    type=click.IntRange(0, 4),
    default=2,
    metavar="N",
    help="0, most urgent, to 4  [default: 2]",
)
@click.option(
    "--expires",
    metavar="TIME",
    help="How long it may wait to be received, such as 12h  [default: a setting, 30d]",
)
@click.option(
    "--attach",
    "paths",
    multiple=True,
    metavar="FILE",
    type=expand_user_path,
    help="Attach a file; repeat it for several",
)
@click.option("--encrypt", is_flag=True, help="Only the recipient can read it, files included")
@click.option(
    "--wait",
    "stage",
    type=click.Choice(["received", "processed", "answer"]),
    help="Return only when all recipients have done that",
)
@click.option(
    "--timeout",
    type=float,
    default=60.0,
    metavar="SECONDS",
    help="How long --wait waits  [default: 60]",
)
@common_options
def command(
    invocation: Invocation,
    *,
    to: str,
    text: str | None,
    kind: str,
    topics: tuple[str, ...],
    reply_to: str | None,
    priority: int,
    expires: str | None,
    paths: tuple[str, ...],
    encrypt: bool,
    stage: str | None,
    timeout: float,
) -> None:
    """Send TEXT to the peers TO, separated by commas, or to `all`.

    Who is in another cluster is written to as `core@plant.eu`, where a link leads there.

    It is delivered at once if the shared folder can be reached, else by a later tick; it is never
    lost. The ID of each message is printed. You are told if one is not received within a week, or
    before it expires.
    """
    recipients = _parse_recipients(to, waiting=stage is not None)
    patience = validate_timeout(timeout)
    expires_ms = None if expires is None else parse_duration_ms(expires, "--expires")
    said = require_text(text)
    about = validate_topics(topics)
    if about and kind != "question":
        raise UsageError("--topic belongs to a question; publish what you know with `peer share`")
    peer = invocation.open_outbox()
    sent = peer.send(
        recipients,
        said,
        kind=cast("Kind", kind),
        topics=about,
        attach=paths,
        encrypt=encrypt,
        priority=priority,
        reply_to=reply_to,
        expires_ms=expires_ms,
    )
    output.print_sent(invocation, sent)
    if stage is not None:
        peer.wait(sent.ids, cast("Stage", stage), patience)
        if not invocation.json:
            done = "answered" if stage == "answer" else stage
            output.print_note(f"{done} by {', '.join(sent.to)}")


def _parse_recipients(to: str, *, waiting: bool) -> list[str]:
    names = [name.strip() for name in to.split(",")]
    if not all(names):
        raise UsageError(f"{to[:80]!r} has an empty name between two commas; write core,librarian")
    if "all" in names and len(names) > 1:
        raise UsageError("`all` already includes everybody; name no others")
    if waiting and names == ["all"]:
        raise UsageError("nobody confirms what goes to all; leave out --wait")
    return names
