"""`peer recall QUERY`: what is known, by its words and by what it means."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options, complete_hints
from peer.cli.progress import Progress
from peer.formatting import output

if TYPE_CHECKING:
    from peer.core.text import JsonModel
    from peer.knowledge.recall import RecallResult

DEFAULT_RESTART_TOKENS = 2_000
DEFAULT_LIMIT = 20


@click.command(
    epilog=output.format_examples(
        "peer recall which metal conducts best",
        "peer recall battery fire --topic power --from scout --since 30d",
        "peer recall copper --budget 2000 --json",
        "peer recall --since k3vab2c7.1532",
        "peer recall --for-restart --budget 500",
    )
)
@click.argument("query", nargs=-1)
@click.option("--topic", metavar="T", help="Only what is about T")
@click.option("--from", "author", metavar="NAME|ADDRESS", help="Only what this peer said")
@click.option(
    "--since",
    metavar="TIME|CURSOR",
    help="Only what was written in this time, such as 7d; or what came after a cursor",
)
@click.option("--until", metavar="TIME", help="Only what was written before this time, such as 7d")
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    metavar="K",
    help="Only insight, answer, question or announcement; repeat it for several",
)
@click.option("--cluster", metavar="C", help="Only what peers of this cluster said")
@click.option("--limit", type=click.IntRange(1, 1_000), help="At most so many  [default: 20]")
@click.option(
    "--budget",
    type=click.IntRange(400),
    metavar="TOKENS",
    help="The whole answer in so many tokens; a token is counted as 3 bytes",
)
@click.option("--words-only", is_flag=True, help="Do not compare meanings")
@click.option("--hybrid", is_flag=True, help="Also compare meanings; fail where that is impossible")
@click.option(
    "--for-restart",
    is_flag=True,
    help="What an agent needs after losing its context: what it did, what is open, what changed",
)
@click.option(
    "--embed-all", is_flag=True, help="First compute the meaning of everything that is new"
)
@common_options
def command(
    invocation: Invocation,
    /,
    query: tuple[str, ...],
    words_only: bool,
    hybrid: bool,
    embed_all: bool,
    for_restart: bool,
    **asked: Any,
) -> None:
    """Search what is known here in plain words; not all need to match, and the best comes first.

    Every hit shows who said it, when, and how far it is believed; what is outdated comes last.
    Encrypted messages are never found. The answer ends with a cursor: --since CURSOR without a
    QUERY shows what is new since then. Where the extra `embed` is installed, texts are also
    compared by their meaning.
    """
    if for_restart:
        _print_briefing(invocation, " ".join(query), asked, hybrid or words_only or embed_all)
        return
    if words_only and (hybrid or embed_all):
        raise click.UsageError("--words-only compares no meanings; leave out the other option")
    peer = invocation.open_peer()
    with Progress() as progress:
        found = peer.recall(
            " ".join(query),
            **asked | {"limit": asked["limit"] or DEFAULT_LIMIT},
            hybrid=False if words_only else hybrid or None,
            embed_all=embed_all,
            progress=lambda done, of, what: progress.update(f"{done} of {of} {what}"),
            size=_measure_json_bytes if invocation.json else _measure_text_bytes,
        )
    output.print_result(invocation, found, lambda: _format_results(found))
    if not found.hits:
        from peer.formatting.messages import print_muted_hint

        print_muted_hint(peer)
    if found.unembedded:
        count = output.format_count(found.unembedded, "item was", "items were")
        output.print_note(
            f"{count} only searched by words; `peer recall --embed-all` completes this"
        )


def _print_briefing(
    invocation: Invocation, query: str, filters: dict[str, Any], has_search_mode: bool
) -> None:
    """Who this peer is, what it was doing, what is open, what changed: the most urgent first."""
    narrowed = [filters[name] for name in ("topic", "author", "until", "kinds", "cluster", "limit")]
    if query or has_search_mode or any(narrowed):
        raise click.UsageError("--for-restart goes with --budget, --since CURSOR and --json alone")
    size: dict[str, Any] = {"size": _measure_json_bytes} if invocation.json else {}
    budget = filters["budget"] or DEFAULT_RESTART_TOKENS
    found = invocation.open_peer().briefing(budget, since=filters["since"], **size)
    output.print_result(invocation, found, lambda: map(output.sanitize_text, found.lines()))


def _format_results(results: RecallResult) -> Iterator[str]:
    from peer.formatting.messages import format_search_hit

    if not results.hits and not results.left_out:
        yield "Nothing known about that"
    for hit in results.hits:
        yield from format_search_hit(hit)
        yield ""
    more = f"{results.left_out} more; " if results.left_out else ""
    yield output.dim(f"{more}for what is new from now on: peer recall --since {results.cursor}")


def _measure_json_bytes(answer: JsonModel) -> int:
    return len(output.encode_json(answer).encode()) + 1


def _measure_text_bytes(results: RecallResult) -> int:
    return sum(
        len(click.unstyle(complete_hints(text)).encode()) + 1 for text in _format_results(results)
    )
