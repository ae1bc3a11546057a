"""`peer knowledge search QUERY`: search knowledge by its words."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.arguments import number_option
from peer.interfaces.cli.commands.knowledge import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_search_hit, print_muted_hint
from peer.kernel.base.caller import is_called_by_agent
from peer.kernel.storage.knowledge.index import SEARCHABLE_KINDS
from peer.knowledge.insights.private_search import list_kinds
from peer.knowledge.insights.recall import RecallResult


@group.command(
    "search",
    short_help="Search the network's knowledge.",
    examples=[
        "peer knowledge search which metal conducts best",
        "peer knowledge search battery fire --topic power --from scout --since 30d",
        "peer knowledge search --since k3vab2c7.1532",
    ],
)
@click.argument("query", nargs=-1)
@click.option("--topic", metavar="T", help="Only items about topic T")
@click.option("--from", "author", metavar="NAME|ADDRESS", help="Only items by this peer")
@click.option(
    "--since",
    metavar="TIME|CURSOR",
    help="Only items newer than an age such as 7d, or than an earlier search's cursor",
)
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    metavar="K",
    help=f"Only {', '.join([*SEARCHABLE_KINDS, *list_kinds()])}; repeatable",
)
@number_option("--limit", 1, 1_000, default=20, help="Maximum number of results")
def command(invocation: Invocation, /, query: tuple[str, ...], **filters: Any) -> None:
    """Search the stored knowledge; not every word has to match, and the best hit comes first.

    Each hit shows its author, date and certainty; outdated hits come last. The output ends with
    a cursor: --since CURSOR without a QUERY lists newer items.
    """
    peer = invocation.open_peer()
    with Progress() as progress:
        results = peer.recall(
            " ".join(query),
            **filters,
            private=not os.environ.get("PEER_TASK"),  # Other peers may read the task's result.
            all_squads=not is_called_by_agent(),
            progress=lambda done, total, unit: progress.update(f"{done} of {total} {unit}"),
        )
    output.print_result(invocation, results, lambda: _format_results(results))
    if not results.hits:
        print_muted_hint(peer.muted())


def _format_results(results: RecallResult) -> Iterator[str]:
    """Yield the hits and the cursor for later searches."""
    if not results.hits and not results.omitted:
        yield "No matching knowledge found"
    for hit in results.hits:
        yield from format_search_hit(hit)
        yield ""
    omitted = f"{results.omitted} more; " if results.omitted else ""
    yield output.dim(
        f"{omitted}to list newer items later: peer knowledge search --since {results.cursor}"
    )
