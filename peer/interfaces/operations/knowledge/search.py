"""`peer knowledge search`: search knowledge by its words."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Annotated

from peer.agents.turns.store import TurnStore
from peer.home.agent_facts import is_agent_home
from peer.home.caller import TASK_VARIABLE, get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.validation import validate_topics
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_search_hit
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param
from peer.interfaces.views.knowledge import search_knowledge
from peer.knowledge.insights.curation.usage import record_showing
from peer.knowledge.insights.recall import Query, RecallResult
from peer.knowledge.questions.findings import is_searched_above
from peer.trust.governance.muting import list_muted
from soma_protocol.errors import HomeError


@operation(
    "knowledge search",
    callers=("agent", "outsider"),
    is_query=True,
    examples=[
        "peer knowledge search which metal conducts best",
        "peer knowledge search --topic metal",
        "peer knowledge search battery fire --topic power --from scout --since 30d",
    ],
)
def recall(
    peer: LocalPeer,
    query: Iterable[str] = (),
    *,
    topic: Annotated[str | None, Param(metavar="T")] = None,
    author: Annotated[str | None, Param("--from", "NAME|ADDRESS")] = None,
    since: Annotated[str | None, Param(metavar="TIME")] = None,
    kinds: Annotated[Iterable[str], Param("--kind", "K")] = (),
    limit: Annotated[int, Param(bounds=(1, 1_000))] = 20,
) -> Result[RecallResult]:
    """Search the stored knowledge, or list the newest.

    Not every word has to match. With --as AGENT, you also search that agent's messages, actions and
    Markdown files.

    Note: Hits are ranked by their words and their authors' reputation, and outdated ones come last.
    A hit's certainty runs from 0 to 1, as `peer knowledge show` explains. You also find the
    summaries of this machine's agents.

    Args:
        topic: Only items about topic T.
        author: Only items by this peer.
        since: Only items newer than an age such as 7d.
        kinds: Only insight, answer, question, or a private kind such as turn.
        limit: Maximum number of results.
    """
    text = " ".join(query)
    request = Query(
        text=text,
        topic=None if topic is None else validate_topics(topic)[0],
        author=author,
        since=since,
        kinds=tuple(kinds),
        limit=limit,
        private=not os.environ.get(TASK_VARIABLE),  # Other peers may read the task's result.
    )
    is_agent = peer.caller.is_agent or get_agent_name(peer.caller)
    results = search_knowledge(peer, request, all_squads=not is_agent)
    if is_agent and peer.home[TurnStore].get_running_turn():
        with suppress(HomeError):  # A search must also work in a home that cannot be written.
            record_showing(peer, [hit.id for hit in results.hits], "search")
    muted = "" if results.hits or results.omitted else ", ".join(list_muted(peer.home))
    warning = f"hidden because muted: {muted}; unmute with `peer knowledge mute WHAT --remove`"
    notes = [warning] if muted else []
    if text.strip() and not request.text:
        notes.append("the query has no words, so the newest items are listed")
    if request.text and is_searched_above(peer) and (is_agent_home(peer.home) or not is_agent):
        notes.append("distant clusters were not searched; use `peer knowledge ask TEXT`")
    return Result(results, _format_results(results), notes)


def _format_results(results: RecallResult) -> Iterator[str]:
    """Yield the hits and the number left out."""
    if not results.hits and not results.omitted:
        yield "No matching knowledge found"
    for hit in results.hits:
        yield from format_search_hit(hit)
        yield ""
    if results.omitted:
        yield output.dim(f"{results.omitted} more; raise --limit to list them")
