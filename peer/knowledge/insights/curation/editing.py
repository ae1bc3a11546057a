"""Publish new versions of insights. Items are signed, so an edit supersedes the original."""

from __future__ import annotations

from peer.bus.mail.cancel import Cancelled
from peer.bus.mail.replies import retract_item
from peer.bus.mail.send import Sent, send_items
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.home.validation import validate_text
from peer.knowledge.insights.beliefs import ID_CHARS, Beliefs
from peer.knowledge.insights.feedback import find_insight
from peer.knowledge.insights.scope import resolve_squad
from peer.knowledge.insights.visibility import is_external
from soma_protocol.errors import UsageError
from soma_protocol.messages import Insight, InsightTriggers
from soma_protocol.page import ALL
from soma_protocol.records import replace


def is_editable(body: Insight) -> bool:
    """Return False for a section of a maintained file, which an edit would contradict."""
    return body.source is None or body.source.is_agent_memory


def edit_insight(peer: LocalPeer, insight_id: str, text: str) -> Sent:
    """Publish the user's wording of an insight, with the same scope, topics and triggers.

    For another peer's insight, that is a proposed correction.

    Raises:
        NotFoundError: The id is unknown.
        UsageError: The text is unchanged, or the insight is imported or has been withdrawn.
        HumanNeededError: The caller is an agent.
    """
    _, body = _draft_version(peer, insight_id)
    if text.strip() == body.text.strip():
        raise UsageError("the text is unchanged; change it before you publish it")
    return send_items(peer, [ALL], [replace(body, text=validate_text(text))])


def make_standing(peer: LocalPeer, insight_id: str) -> Sent:
    """Republish one of the peer's insights as a pinned convention. Raises as an edit does."""
    node, body = _draft_version(peer, insight_id)
    if node.author != peer.address:
        short_id = node.id[:ID_CHARS]
        raise UsageError(
            f"another peer wrote {short_id}; approve it with "
            f"`peer knowledge rate {short_id} helped`"
        )
    triggers = replace(body.triggers or InsightTriggers(), always=True)
    return send_items(peer, [ALL], [replace(body, triggers=triggers)])


def retract_versions(peer: LocalPeer, insight_id: str, reason: str) -> list[Sent | Cancelled]:
    """Retract an insight, and first the peer's earlier versions, which would otherwise apply again.

    Raises:
        NotFoundError: The id is unknown.
        UsageError: Another peer wrote the insight.
        HumanNeededError: The caller is an agent.
    """
    require_user(peer.caller, "retract all versions of an insight")
    view = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    versions = [find_insight(peer, insight_id)]
    for node in versions:  # The list grows as earlier versions are found.
        if node.author == peer.address and isinstance(body := node.item.body, Insight):
            earlier = peer.home.nodes.get_many(body.supersedes).values()
            own = [old for old in earlier if old.author == peer.address and old not in versions]
            beliefs = view.compute_beliefs(own)
            versions += [old for old in own if beliefs[old.id].state == "superseded"]
    return [retract_item(peer, node.id, reason) for node in reversed(versions)]


def _draft_version(peer: LocalPeer, insight_id: str) -> tuple[KnowledgeNode, Insight]:
    """Return an insight, and a successor for which the user alone is responsible."""
    require_user(peer.caller, "edit an insight or pin it as a convention")
    node = find_insight(peer, insight_id)
    body = node.item.body
    short_id = node.id[:ID_CHARS]
    if not isinstance(body, Insight):
        raise UsageError(
            f"{short_id} is an answer; publish an insight with `peer knowledge add TEXT`"
        )
    if is_external(peer, node.author):
        raise UsageError(
            f"{short_id} comes from a linked cluster, whose text never becomes a convention; "
            "publish your own insight with `peer knowledge add TEXT`"
        )
    if not is_editable(body):
        raise UsageError(f"{short_id} was imported from a file; edit that file instead")
    belief = Beliefs(peer.home, peer.address, peer.clock.wall_ms()).compute_beliefs([node])[node.id]
    if belief.state != "current":
        raise UsageError(f"{short_id} is {belief.state}; see `peer knowledge show {short_id}`")
    squad = resolve_squad(peer, body.squad, [node.id])
    return node, replace(
        body,
        supersedes=(node.id,),
        squad=squad,
        source=None,
        task=None,
        worker=None,
        contributors=None,
        has_linked_input=None,
    )
