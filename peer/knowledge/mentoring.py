"""Mentoring as a person sees and steers it: who guides this peer, and whom it guides."""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.core.rows import Row, Shown, moment
from peer.governance.in_force import authorization
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.mentor_search import UNWANTED, asking, candidate
from peer.mail.send import Sent, send
from peer.storage import mentoring as stored
from peer.storage.messages import Message
from protocol import DAY_MS, canonical
from protocol.errors import NotFoundError, UsageError
from protocol.mentoring import Role, Tie, room
from protocol.messages import Mentoring
from protocol.names import short
from protocol.records import record

TEXT_CHARS, TEXT_LINES = 10_000, 100  # of what a mentor says; what peers say by themselves is less
_OPEN = ("asked", "active", "silent")


@record
class Guide(Shown):
    """A mentor or mentee: how it stands between us, and for how many days this home has lived so.

    `state` is asked, active, declined, refused (by me), silent or ended.
    """

    name: str
    role: str
    state: str
    days: int


@record
class Mentorship(Shown):
    """Who guides this peer, and whom it guides.

    `mentor` and `asked` are None where there is none; `digest` is what the mentor said there is to
    know first: its `text` is data. `room` is for how many more mentees there is room; `wanted`: a
    mentor is looked for without being told to, while this home is new.
    """

    mentor: Guide | None
    asked: Guide | None
    mentees: tuple[Guide, ...]
    past: tuple[Guide, ...]
    room: int
    wanted: bool
    digest: Row | None


def mentoring(peer: Context) -> Mentorship:
    """Everything about it."""
    ties = stored.ties(peer.home, peer.lived_ms)
    asked = [tie for tie in ties if tie.role == "mentor" and tie.state == "asked"]
    shown = [tie for tie in ties if tie.state not in ("active", "asked")]
    mentor = next((t for t in ties if t.role == "mentor" and t.state == "active"), None)
    mentees = [tie for tie in ties if tie.role == "mentee" and tie.state == "active"]
    return Mentorship(
        mentor=_guide(peer, mentor) if mentor else None,
        asked=_guide(peer, asked[0]) if asked else None,
        mentees=tuple(_guide(peer, tie) for tie in mentees),
        past=tuple(_guide(peer, tie) for tie in shown),
        room=room(ties, peer.settings.mentor.mentees_max),
        wanted=peer.settings.mentor.wanted == "auto" and not peer.home.state.number(UNWANTED),
        digest=_digest(peer, mentor),
    )


def _guide(peer: Context, tie: Tie) -> Guide:
    days = max(peer.lived_ms - tie.since_ms, 0) // DAY_MS
    return Guide(short(tie.peer, peer.identity.cluster), tie.role, tie.state, days)


def _digest(peer: Context, mentor: Tie | None) -> Row | None:
    """What the mentor said there is to know first."""
    if mentor is None or mentor.item is None:
        return None
    message = _stored(peer, mentor.item)
    if message is None:
        return None
    value = canonical.decode(message.data)
    body = value["body"]
    text = body.get("text", "")
    told = "\n".join(text[:TEXT_CHARS].split("\n")[:TEXT_LINES])
    return {
        "id": message.id,
        "from": short(message.author, peer.identity.cluster),
        "at": moment(value["at"]),
        "text": told,
        "cut": told != text,
        "topics": list(body.get("topics", ())),
        "claims": list(body.get("claims", ())),
    }


def _stored(peer: Context, id_: str) -> Message | None:
    try:
        return peer.home.messages.get(id_)
    except NotFoundError:
        return None


def ask(peer: Context, name: str | None) -> Sent:
    """Ask somebody, or whoever seems best, to be the mentor; whatever was said before.

    UsageError where there is a mentor, or somebody has not answered yet; NotFoundError where the
    name is unknown, or nobody who could be asked is alive.
    """
    ties = stored.ties(peer.home, peer.lived_ms)
    for tie in ties:
        if tie.role == "mentor" and tie.state in ("asked", "active"):
            who = peer.bare(tie.peer)
            is_ = "is your mentor" if tie.state == "active" else "was asked, and has not answered"
            raise UsageError(f"{who} {is_}; `peer knowledge mentor end {who}` ends that")
    holds = authorization(peer)
    known = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    best = candidate(peer, known) if name is None else peer.full(name)
    if best is None:
        raise NotFoundError(
            "nobody here seems to know more than you; name one: `peer knowledge mentor ask NAME`"
        )
    if peer.bare(best) in holds.mailboxes:
        raise UsageError(f"{peer.bare(best)} is the mailbox of a steward; ask an agent")
    return _send(peer, best, asking(known), lambda: peer.home.state.forget(UNWANTED))


def decline(peer: Context, name: str | None) -> Sent | None:
    """Want no mentor at all, or have nothing to do with one peer; None: nobody had to be told.

    Who was asked, guides this peer, or is guided by it, is told. Without a name nobody is asked by
    itself any more.
    """
    ties = stored.ties(peer.home, peer.lived_ms)
    address = None if name is None else _member(peer, name)
    concerned = [
        tie
        for tie in ties
        if tie.state in _OPEN
        and (tie.peer == address or (address is None and tie.role == "mentor"))
    ]

    def along() -> None:
        if address is None:
            peer.home.state.put(UNWANTED, 1)
            return
        for role in _ROLES:
            peer.home.mentoring.put(Tie(address, role, "refused", peer.lived_ms))

    told = dict.fromkeys(tie.peer for tie in concerned)
    if told:
        return _send(peer, ",".join(told), Mentoring(step="decline"), along)
    with peer.home.transaction():
        along()
    return None


_ROLES: tuple[Role, ...] = ("mentee", "mentor")


def end(peer: Context, name: str) -> Sent:
    """It is over between this peer and its mentor, or one of its mentees, who is told."""
    address = peer.full(name)
    ties = stored.ties(peer.home, peer.lived_ms)
    if not any(tie.peer == address and tie.state in _OPEN for tie in ties):
        raise NotFoundError(
            f"{name} is neither your mentor nor your mentee; see `peer knowledge mentor`"
        )
    return _send(peer, address, Mentoring(step="end"), None)


def _send(peer: Context, addresses: str, body: Mentoring, along: Callable[[], None] | None) -> Sent:
    return send(peer, addresses.split(","), [body], along=along)


def _member(peer: Context, name: str) -> str:
    if peer.bare(name) not in authorization(peer).others:
        raise NotFoundError(f"no peer {name} in {peer.identity.cluster}; `peer peers` lists them")
    return peer.full(name)
