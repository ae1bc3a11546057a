"""The page of one insight, with its path, its ratings, and the forms that the peer would accept."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from peer.bus.mail.replies import resolve_opinion_target
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.messages import OPINION_LABELS
from peer.interfaces.views.insight_usage import describe_usage
from peer.interfaces.web import filters
from peer.interfaces.web.graphs import draw_graph
from peer.interfaces.web.knowledge import publishing
from peer.interfaces.web.knowledge.graph import trace_insight
from peer.interfaces.web.knowledge.lists import is_linked
from peer.interfaces.web.knowledge.selection import open_beliefs
from peer.interfaces.web.models import Page, PageRequest
from peer.interfaces.web.paging import choose_paging
from peer.knowledge.insights.beliefs import RATED_KINDS
from peer.knowledge.insights.curation.activity import InsightActivity, describe_activity
from peer.knowledge.insights.provenance import InsightExplanation, Provenance
from peer.knowledge.insights.scope import describe_repository, list_insight_squads
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.muting import list_mutes_of
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Dispute, Endorsement, Insight, Retraction

_PAGE_SIZE = 10
_TEXT_PAGE_CHARS = 6_000
_RELATED_TITLES = {
    "replaces": "Replaces",
    "sources": "Derived from",
    "versions": "Replaced by",
    "derived": "Insights derived from this one",
}
_KINDS = {  # The kind of item that each action publishes.
    "helped": Endorsement.kind,
    "outdated": Dispute.kind,
    "wrong": Dispute.kind,
    "edit": Insight.kind,
    "standing": Insight.kind,
    "retract": Retraction.kind,
}


def build_insight_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that shows an insight with its path, ratings and sources."""
    local = peer.local
    provenance = Provenance(open_beliefs(local))
    node = provenance.find_by_prefix(request.path["id"].lower())
    insight = provenance.explain_insight(node.id, max_listed=None)
    usage = describe_usage(local, [node.id]).get(node.id)
    activity = describe_activity(local, [node.id]).get(node.id)
    unpublished = publishing.select_concerning(publishing.list_unpublished(local), node.id)
    lists: dict[str, Sequence[object]] = {
        "readers": usage.readers if usage else (),
        "ratings": [row for row in insight.opinions if row["link"] != "asserts"],
        "replaces": [row for row in insight.sources if row["link"] == "supersedes"],
        "sources": [row for row in insight.sources if row["link"] != "supersedes"],
        "versions": insight.replaced_by,
        "derived": insight.derived,
    }
    pagings = {
        name: choose_paging(request, len(rows), _PAGE_SIZE, name) for name, rows in lists.items()
    }
    shown: Row = {name: pagings[name].select(rows) for name, rows in lists.items()}
    verdict = _find_own_verdict(local, node.id)
    actions = _list_actions(local, insight, activity) - {verdict}
    if any(entry.is_held for entry in unpublished):
        actions = set()  # The held item is decided or cancelled first.
    refusals = {action: publishing.explain_refusal(local, _KINDS[action]) for action in actions}
    values = {
        "insight": insight,
        "usage": usage,
        "activity": activity,
        "lists": shown,
        "pagings": pagings,
        "text_paging": choose_paging(request, len(insight.text), _TEXT_PAGE_CHARS, "text"),
        "is_editing": "edit" in request.query,
        "related_titles": _RELATED_TITLES,
        "links": dict(_link_items(peer, [row for name in _RELATED_TITLES for row in shown[name]])),
        "drawing": draw_graph(*trace_insight(peer, insight), in_columns=False),
        "unpublished": unpublished,
        "verdict": verdict,
        "actions": {action for action, refusal in refusals.items() if not refusal},
        "refusal": max(refusals.values(), default=""),
        "mutes": list_mutes_of(peer.home, node.author, insight.topics),
        "opinion_labels": OPINION_LABELS,
        "is_linked": is_linked(local),
        "describe_repository": describe_repository,
    }
    return Page("insight.html", "Knowledge", filters.format_title(insight.text), values)


def _find_own_verdict(peer: LocalPeer, insight_id: str) -> str:
    """Return the user's latest verdict on an insight, or ""."""
    opinions = peer.home[KnowledgeStore].list_opinions_on([insight_id])
    own = [each for each in opinions if each.witness == peer.address and not each.is_feedback]
    return own[-1].verdict if own else ""


def _list_actions(
    peer: LocalPeer, insight: InsightExplanation, activity: InsightActivity | None
) -> set[str]:
    """Return the keys of `_KINDS` that the insight's author, origin and state allow."""
    actions = set[str]()
    is_withdrawn = insight.state in ("retracted", "superseded")
    with suppress(UsageError, NotFoundError):
        resolve_opinion_target(peer, insight.id)
        # A dispute still counts against the author of a withdrawn insight.
        actions |= {"wrong"} if is_withdrawn else {"helped", "outdated", "wrong"}
    if activity is None:
        return actions
    if activity.is_own and not is_withdrawn:
        actions.add("retract")
    squads = peer.home.nodes.find_squads([insight.id]).get(insight.id, set())
    is_in_scope = squads.issubset(list_insight_squads(peer))
    if activity.is_editable and insight.state == "current" and is_in_scope:
        actions |= (
            {"edit", "standing"} if activity.is_own and not activity.is_standing else {"edit"}
        )
    return actions


def _link_items(peer: Peer, items: Sequence[Row]) -> Iterator[tuple[str, str]]:
    """Yield the id and the path of each knowledge item that has a page on this peer."""
    for item in items:
        if item["kind"] in RATED_KINDS:
            yield item["id"], f"/knowledge/{item['id']}"
        else:
            with suppress(NotFoundError):
                yield item["id"], f"/messages/{peer.message(item['id']).id}"
