"""Describe the local peer's mentor and mentees."""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel, Row, format_timestamp
from peer.storage import state_keys
from peer.storage.mail.messages import StoredMessage
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import NotFoundError
from soma_protocol.mentoring import Mentorship, count_free_mentee_slots
from soma_protocol.names import to_short_name
from soma_protocol.records import record

MAX_DIGEST_CHARS = 10_000
MAX_DIGEST_LINES = 100  # Automatically generated digests are always shorter.


@record
class RelationSummary(JsonModel):
    """The state of a mentoring relation with another peer.

    Attributes:
        name: The other peer's short name.
        role: The other peer's role: `mentor` or `mentee`.
        state: `asked`, `active`, `declined`, `refused` (by the local peer), `silent` or `ended`.
        days: How long the relation has been in this state.
    """

    name: str
    role: str
    state: str
    days: int


@record
class MentoringStatus(JsonModel):
    """A peer's mentor, mentees and past mentoring relations.

    Attributes:
        mentor: The active mentor, if any.
        asked: The peer that has not yet responded to a request, if any.
        mentees: The active mentees.
        past: Relations that are neither active nor awaiting a response.
        free_slots: The number of additional mentees that the peer accepts.
        wanted: Whether the peer looks for a mentor automatically while it is new.
        digest: The mentor's onboarding digest. Its `text` is untrusted data.
    """

    mentor: RelationSummary | None
    asked: RelationSummary | None
    mentees: tuple[RelationSummary, ...]
    past: tuple[RelationSummary, ...]
    free_slots: int
    wanted: bool
    digest: Row | None


def get_mentoring_status(peer: LocalPeer) -> MentoringStatus:
    """Return the peer's mentor, mentees and past mentoring relations."""
    relations = peer.home.mentoring.list_current(peer.age_ms)
    asked = [
        relation
        for relation in relations
        if relation.role == "mentor" and relation.state == "asked"
    ]
    past = [relation for relation in relations if relation.state not in ("active", "asked")]
    mentor = next(
        (
            relation
            for relation in relations
            if relation.role == "mentor" and relation.state == "active"
        ),
        None,
    )
    mentees = [
        relation
        for relation in relations
        if relation.role == "mentee" and relation.state == "active"
    ]
    return MentoringStatus(
        mentor=_summarize_relation(peer, mentor) if mentor else None,
        asked=_summarize_relation(peer, asked[0]) if asked else None,
        mentees=tuple(_summarize_relation(peer, relation) for relation in mentees),
        past=tuple(_summarize_relation(peer, relation) for relation in past),
        free_slots=count_free_mentee_slots(relations, peer.settings.mentor.mentees_max),
        wanted=peer.settings.mentor.wanted == "auto"
        and not peer.home.state.get(state_keys.MENTOR_DECLINED),
        # Even a trusted mentor's digest quotes any member. Agents get the starter digest instead.
        digest=None if peer.caller.is_agent else _load_onboarding_digest(peer, mentor),
    )


def _summarize_relation(peer: LocalPeer, relation: Mentorship) -> RelationSummary:
    days = max(peer.age_ms - relation.since_ms, 0) // DAY_MS
    return RelationSummary(
        to_short_name(relation.peer, peer.identity.cluster), relation.role, relation.state, days
    )


def _load_onboarding_digest(peer: LocalPeer, mentor: Mentorship | None) -> Row | None:
    """Return the mentor's onboarding digest, truncated for display."""
    if mentor is None or mentor.item is None:
        return None
    message = _find_message(peer, mentor.item)
    if message is None:
        return None
    value = canonical.decode(message.data)
    body = value["body"]
    text = body.get("text", "")
    truncated = "\n".join(text[:MAX_DIGEST_CHARS].split("\n")[:MAX_DIGEST_LINES])
    return {
        "id": message.id,
        "from": to_short_name(message.author, peer.identity.cluster),
        "at": format_timestamp(value["at"]),
        "text": truncated,
        "truncated": truncated != text,
        "topics": list(body.get("topics", ())),
        "insights": list(body.get("insights", ())),
    }


def _find_message(peer: LocalPeer, item_id: str) -> StoredMessage | None:
    try:
        return peer.home.messages.get(item_id)
    except NotFoundError:
        return None
