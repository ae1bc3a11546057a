"""Mentoring as a person sees and steers it: who guides this peer, and whom it guides."""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.core.text import JsonModel, Row, format_timestamp
from peer.governance.authorization import get_authorization
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.mentoring.search import OPT_OUT_KEY, build_mentor_request, select_mentor
from peer.mail.send import Sent, send_items
from peer.storage import mentoring as stored
from peer.storage.messages import StoredMessage
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.mentoring import Mentorship, MentorshipRole, count_free_mentee_slots
from soma_protocol.messages import Mentoring
from soma_protocol.names import to_short_name
from soma_protocol.records import record

MAX_DIGEST_CHARS = 10_000
MAX_DIGEST_LINES = 100  # of what a mentor says; what peers say by themselves is less
_OPEN_STATES = ("asked", "active", "silent")


@record
class RelationSummary(JsonModel):
    """A mentor or mentee: how it stands between us, and for how many days this home has lived so.

    `state` is asked, active, declined, refused (by me), silent or ended.
    """

    name: str
    role: str
    state: str
    days: int


@record
class MentoringStatus(JsonModel):
    """Who guides this peer, and whom it guides.

    `mentor` and `asked` are None where there is none; `digest` is what the mentor said there is to
    know first: its `text` is data. `room` is for how many more mentees there is room; `wanted`: a
    mentor is looked for without being told to, while this home is new.
    """

    mentor: RelationSummary | None
    asked: RelationSummary | None
    mentees: tuple[RelationSummary, ...]
    past: tuple[RelationSummary, ...]
    room: int
    wanted: bool
    digest: Row | None


def get_mentoring_status(peer: Context) -> MentoringStatus:
    """Everything about it."""
    ties = stored.list_current_relations(peer.home, peer.age_ms)
    asked = [tie for tie in ties if tie.role == "mentor" and tie.state == "asked"]
    shown = [tie for tie in ties if tie.state not in ("active", "asked")]
    mentor = next((t for t in ties if t.role == "mentor" and t.state == "active"), None)
    mentees = [tie for tie in ties if tie.role == "mentee" and tie.state == "active"]
    return MentoringStatus(
        mentor=_summarize_relation(peer, mentor) if mentor else None,
        asked=_summarize_relation(peer, asked[0]) if asked else None,
        mentees=tuple(_summarize_relation(peer, tie) for tie in mentees),
        past=tuple(_summarize_relation(peer, tie) for tie in shown),
        room=count_free_mentee_slots(ties, peer.settings.mentor.mentees_max),
        wanted=peer.settings.mentor.wanted == "auto" and not peer.home.state.get_int(OPT_OUT_KEY),
        digest=_load_onboarding_digest(peer, mentor),
    )


def _summarize_relation(peer: Context, relation: Mentorship) -> RelationSummary:
    days = max(peer.age_ms - relation.since_ms, 0) // DAY_MS
    return RelationSummary(
        to_short_name(relation.peer, peer.identity.cluster), relation.role, relation.state, days
    )


def _load_onboarding_digest(peer: Context, mentor: Mentorship | None) -> Row | None:
    """What the mentor said there is to know first."""
    if mentor is None or mentor.item is None:
        return None
    message = _find_message(peer, mentor.item)
    if message is None:
        return None
    value = canonical.decode(message.data)
    body = value["body"]
    text = body.get("text", "")
    told = "\n".join(text[:MAX_DIGEST_CHARS].split("\n")[:MAX_DIGEST_LINES])
    return {
        "id": message.id,
        "from": to_short_name(message.author, peer.identity.cluster),
        "at": format_timestamp(value["at"]),
        "text": told,
        "cut": told != text,
        "topics": list(body.get("topics", ())),
        "claims": list(body.get("claims", ())),
    }


def _find_message(peer: Context, item_id: str) -> StoredMessage | None:
    try:
        return peer.home.messages.get(item_id)
    except NotFoundError:
        return None


def request_mentor(peer: Context, name: str | None) -> Sent:
    """Ask somebody, or whoever seems best, to be the mentor; whatever was said before.

    UsageError where there is a mentor, or somebody has not answered yet; NotFoundError where the
    name is unknown, or nobody who could be asked is alive.
    """
    ties = stored.list_current_relations(peer.home, peer.age_ms)
    for tie in ties:
        if tie.role == "mentor" and tie.state in ("asked", "active"):
            who = peer.short_name(tie.peer)
            is_ = "is your mentor" if tie.state == "active" else "was asked, and has not answered"
            raise UsageError(f"{who} {is_}; `peer knowledge mentor end {who}` ends that")
    holds = get_authorization(peer)
    known = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    best = select_mentor(peer, known) if name is None else peer.full_address(name)
    if best is None:
        raise NotFoundError(
            "nobody here seems to know more than you; name one: `peer knowledge mentor ask NAME`"
        )
    if peer.short_name(best) in holds.mailboxes:
        raise UsageError(f"{peer.short_name(best)} is the mailbox of a steward; ask an agent")
    return _send_step(
        peer, best, build_mentor_request(known), lambda: peer.home.state.delete(OPT_OUT_KEY)
    )


def decline_mentoring(peer: Context, name: str | None) -> Sent | None:
    """Want no mentor at all, or have nothing to do with one peer; None: nobody had to be told.

    Who was asked, guides this peer, or is guided by it, is told. Without a name nobody is asked by
    itself any more.
    """
    ties = stored.list_current_relations(peer.home, peer.age_ms)
    address = None if name is None else _resolve_member(peer, name)
    concerned = [
        tie
        for tie in ties
        if tie.state in _OPEN_STATES
        and (tie.peer == address or (address is None and tie.role == "mentor"))
    ]

    def along() -> None:
        if address is None:
            peer.home.state.put(OPT_OUT_KEY, 1)
            return
        for role in _ROLES:
            peer.home.mentoring.put(Mentorship(address, role, "refused", peer.age_ms))

    told = dict.fromkeys(tie.peer for tie in concerned)
    if told:
        return _send_step(peer, ",".join(told), Mentoring(step="decline"), along)
    with peer.home.transaction():
        along()
    return None


_ROLES: tuple[MentorshipRole, ...] = ("mentee", "mentor")


def end_mentoring(peer: Context, name: str) -> Sent:
    """It is over between this peer and its mentor, or one of its mentees, who is told."""
    address = peer.full_address(name)
    ties = stored.list_current_relations(peer.home, peer.age_ms)
    if not any(tie.peer == address and tie.state in _OPEN_STATES for tie in ties):
        raise NotFoundError(
            f"{name} is neither your mentor nor your mentee; see `peer knowledge mentor`"
        )
    return _send_step(peer, address, Mentoring(step="end"), None)


def _send_step(
    peer: Context, addresses: str, body: Mentoring, in_transaction: Callable[[], None] | None
) -> Sent:
    return send_items(peer, addresses.split(","), [body], in_transaction=in_transaction)


def _resolve_member(peer: Context, name: str) -> str:
    if peer.short_name(name) not in get_authorization(peer).other_members:
        raise NotFoundError(f"no peer {name} in {peer.identity.cluster}; `peer peers` lists them")
    return peer.full_address(name)
