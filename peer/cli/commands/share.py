"""`peer share`: publish what you learned."""

from __future__ import annotations

import click

from peer.cli.arguments import (
    parse_timestamp_ms,
    require_text,
    text_options,
    to_permille,
    topic_option,
    validate_topics,
)
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(
    epilog=output.format_examples(
        'peer share "copper conducts" --topic metal --confidence 0.9',
        'peer share "the lab is closed" --topic lab --valid-until 14d',
        'peer share "pure copper conducts" --topic metal --supersedes k3vab2c7',
    )
)
@text_options
@topic_option
@click.option(
    "--confidence",
    type=float,
    default=0.5,
    metavar="P",
    help="How sure you are, from 0 to 1  [default: 0.5]",
)
@click.option(
    "--evidence", multiple=True, metavar="LINE", help="What supports it; repeat it for several"
)
@click.option(
    "--from-insight",
    "derived",
    multiple=True,
    metavar="ID",
    help="The ID of something that it follows from; repeat it for several",
)
@click.option(
    "--supersedes",
    multiple=True,
    metavar="ID",
    help="The ID of something that it replaces; repeat it for several",
)
@click.option("--valid-from", metavar="DATE", help="Since when it holds, such as 2026-11-30")
@click.option("--valid-until", metavar="DATE", help="Until when it holds, or for how long: 30d")
@common_options
def command(
    invocation: Invocation,
    text: str | None,
    *,
    topics: tuple[str, ...],
    confidence: float,
    evidence: tuple[str, ...],
    derived: tuple[str, ...],
    supersedes: tuple[str, ...],
    valid_from: str | None,
    valid_until: str | None,
) -> None:
    """Publish what you learned; questions about its topics will find it.

    To replace something that somebody else published (--supersedes) counts as disputing it.
    """
    said = require_text(text)
    about = validate_topics(topics)
    to_permille(confidence)  # before anything is opened
    begins = None if valid_from is None else parse_timestamp_ms(valid_from, "--valid-from")
    ends = None if valid_until is None else parse_timestamp_ms(valid_until, "--valid-until")
    what = invocation.open_outbox().share(
        said,
        topics=about,
        confidence=confidence,
        evidence=evidence,
        valid_from_ms=begins,
        valid_until_ms=ends,
        supersedes=supersedes,
        derived_from=derived,
    )
    output.print_sent(invocation, what)
