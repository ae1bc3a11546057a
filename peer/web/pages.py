"""The pages: each function asks a peer for what one shows, and names its template.

Rules: what is shown comes from the calls that `--json` prints. A template escapes everything, and
what somebody else wrote stands behind a line there. The first sentence of a page is its title, the
worst first. Not here: what a form does (`actions`).
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from peer.api.peer import Peer
from peer.api.states import Concern, Neighbour, Status
from peer.core.clock import SystemEntropy
from peer.core.rows import Row
from peer.governance.in_force import authorization
from peer.mail.inbox import Mailbox
from peer.mail.message import Message
from peer.stewards.words import key_fingerprint
from peer.web import pictures, stewards, tasks, words
from peer.web.links import linked
from peer.web.page import Asked, Done, Make, Page
from protocol import HOUR_MS, canonical
from protocol.errors import SomaError
from protocol.records import replace

MENU = (
    ("/", "Now"),
    ("/messages", "Messages"),
    ("/tasks", "Tasks"),
    ("/knowledge", "Knowledge"),
    ("/network", "Network"),
    ("/spending", "Spending"),
)
VISIT_MS = 4 * HOUR_MS  # looks with less between them are one visit
listed_max = 12  # peers by name; of more only those that are not well
topics_max, sides_max, thread_max = 30, 8, 100
CLAIMS = ("insight", "answer")
_SAID = {"claims": "claims it", "supports": "vouches for it", "refutes": "disputes it",
         "supersedes": "replaced it"}  # fmt: skip
_AGAINST = ("refutes", "supersedes")
_WORSE = ("dead", "suspect", "revoked", "halted", "late", "unknown", "alive")
_TROUBLED = ("dead", "suspect", "revoked")
_SEEN, _SINCE = "web_seen", "web_since"


def render(peer: Peer, make: Make, asked: Asked) -> str:
    """A whole page."""
    return _filled(peer, make(peer, asked), asked.done)


def fault(peer: Peer, error: SomaError, typed: str = "") -> str:
    """What could not be done, and what was typed for it, so that nobody types it twice."""
    return _filled(
        peer, Page("fault.html", "", "That did not work", {"text": str(error), "typed": typed})
    )


def entered() -> str:
    """What leads on to the first page."""
    return _templates().get_template("entered.html").render()


def _filled(peer: Peer, page: Page, done: Done | None = None) -> str:
    now = peer.running.clock.wall_ms()
    waiting = page.values["waits"] if "waits" in page.values else waits(peer)
    template = _templates().get_template(page.template)
    return template.render(
        page.values,
        title=page.title, here=page.here, menu=MENU, done=done, net=peer.identity.cluster,
        me=peer.name, unread=peer.home.messages.count(), waiting=len(waiting),
        when=partial(words.when, now), keys=_keys(peer),
    )  # fmt: skip


@cache
def _templates() -> Environment:
    folder = os.path.join(os.path.dirname(__file__), "templates")
    found = Environment(
        loader=FileSystemLoader(folder), autoescape=True, undefined=StrictUndefined,
        trim_blocks=True, lstrip_blocks=True, finalize=words.plain,
    )  # fmt: skip
    found.globals |= {name: getattr(pictures, name) for name in ("beats", "crowd", "mark", "share")}
    found.globals["number"] = lambda: canonical.b32(SystemEntropy().draw(10))  # of a form
    found.filters |= {"code": words.code, "many": words.many, "fingerprint": key_fingerprint}
    return found


def _keys(peer: Peer) -> dict[str, str]:
    """Name → the key that its figure is made of."""
    members = Mailbox(peer.home, peer.identity).members()
    return {
        one["name"]: key["key"]
        for one in members
        for key in one["keys"]
        if key.get("state", "active") == "active"
    }


# ------------------------------------------------------------------------------------------- Now


def now(peer: Peer, asked: Asked) -> Page:
    """What is wrong, what waits, who is there, and what happened since the last visit."""
    status, since = peer.status(), _since(peer)
    people, first = _people(peer, status.neighbours), _first(status)
    waiting = waits(peer, status.concerns)
    known = {part for one in status.concerns for part in one.key.split(":") if part}
    told = peer.story(since or peer.running.clock.wall_ms() - VISIT_MS * 6)
    story = [one for one in told if not known & {one.id, one.id[:8]}]
    template, call = "now.html" if people else "nobody.html", words.waiting(len(waiting))
    values = {
        "status": status, "call": call, "first": first, "waits": waiting, "people": people,
        "listed": _listed(people), "field": _field(people), "since": since,
        "steward": stewards.of(peer), "story": story,
        "wrong": [one for one in status.concerns if one.level == "warn"][:5],
    }  # fmt: skip
    title = " ".join([*first, call]).strip()
    return Page(template, "Now", title or "All is well.", values)


def _first(status: Status) -> list[str]:
    """What is wrong, in sentences, the worst first."""
    if status.away_since:
        return [f"The shared folder cannot be used: {status.away_fault}."]
    found = [f"You are halted: {halt['because']}." for halt in status.halts]
    silent = [one.name for one in status.neighbours if one.state in _TROUBLED]
    if len(silent) > 1:
        found.append(f"{len(silent)} of {len(status.neighbours)} peers are silent.")
    found += [f"No sign of {name}." for name in silent if len(silent) == 1]
    return found


def waits(peer: Peer, concerns: Iterable[Concern] | None = None) -> list[Row]:
    """What needs this person: each with its `kind`, which says how it is shown, and `what`."""
    found: list[Row] = [
        {"kind": "approval", "what": one}
        for one in peer.approvals()
        if one.state == "open" and one.request is not None
    ]
    found += [{"kind": "question", "what": one} for one in _questions(peer)]
    found += [{"kind": "vote", "what": one} for one in peer.proposals() if peer.name in one.missing]
    found += [
        {"kind": "concern", "what": one}
        for one in (peer.concerns() if concerns is None else concerns)
        if one.level == "human" and not one.key.startswith("request:")
    ]
    return found


def _questions(peer: Peer) -> list[Message]:
    """Those that were put to this person and are not answered, which counts as reading, too."""
    unread = peer.inbox(offline=True, limit=50)
    return [one for one in unread if is_question(one)]


def is_question(message: Message) -> bool:
    """Whether somebody wants an answer of this person."""
    return message.kind == "question" and message.to != "all"


def _since(peer: Peer) -> int:
    """When this person was here last, before this visit; 0: never."""
    state, at = peer.home.state, peer.running.clock.wall_ms()
    seen, since = state.number(_SEEN), state.number(_SINCE)
    if at - seen > VISIT_MS:
        since = seen
    if at - seen > HOUR_MS // 6:  # not at every look: what is written makes open pages look again
        with peer.home.transaction(durable=False):
            state.put_all({_SEEN: at, _SINCE: since})
    return since


# ------------------------------------------------------------------------------------- the others


def _people(peer: Peer, neighbours: Sequence[Neighbour]) -> list[Row]:
    """The other members, those first that are not well."""
    beats, at = peer.beats(), peer.running.clock.wall_ms()
    rows = [
        one.as_json() | {
            "beats": beats.get(one.name, ""), "told": words.how_well(one, at),
            "bad": one.state in _TROUBLED,
        }
        for one in _as_ordered(peer, neighbours)
        if not one.left
    ]  # fmt: skip
    return sorted(rows, key=lambda row: (_WORSE.index(row["state"]), row["name"]))


def _as_ordered(peer: Peer, neighbours: Sequence[Neighbour]) -> Iterator[Neighbour]:
    """The same with who is halted by now: a tick tells only how it was then."""
    holds = authorization(peer.running)
    for one in neighbours:
        is_halted = bool(holds.all_halts and holds.halts_of(peer.running.full(one.name)))
        if is_halted != (one.state == "halted"):
            yield replace(one, state="halted" if is_halted else "unknown")
        else:
            yield one


def _listed(people: list[Row]) -> list[Row]:
    if len(people) <= listed_max:
        return people
    return [one for one in people if one["bad"]][:listed_max]


def _field(people: list[Row]) -> str:
    """A letter for each, where there are too many to name them."""
    rows = sorted(people, key=lambda row: str(row["name"]))
    return "".join(pictures.LETTERS.get(row["state"], "-") for row in rows) * (
        len(people) > listed_max
    )


def network(peer: Peer, asked: Asked) -> Page:
    """Every peer, how it was for four weeks, and what can be done about it."""
    people = _people(peer, peer.peers())
    there = len([one for one in people if one["state"] in ("alive", "late")])
    title = (
        f"{there} of {words.many(len(people), 'peer')} are there."
        if people
        else "Nobody is here yet."
    )
    values = {
        "people": people, "field": _field(people), "listed": _listed(people) or people[:listed_max],
        "everybody": "all" in asked.query, "steward": stewards.of(peer),
    }  # fmt: skip
    return Page("network.html", "Network", title, values | linked(peer))


# -------------------------------------------------------------------------------------- messages


def messages(peer: Peer, asked: Asked) -> Page:
    """Conversations, the newest first."""
    values = _threads(peer, asked)
    newest = values["threads"][0].id if values["threads"] else None
    values |= _thread(peer, newest) if newest else {"one": None, "last": None}
    return Page("messages.html", "Messages", "Messages", values | {"is_open": False, "how": None})


def message(peer: Peer, asked: Asked) -> Page:
    """One conversation; what is shown counts as read, but for a question that waits."""
    values, how = _thread(peer, asked.path["id"]), asked.query.get("how")
    fresh = [one for one in values["thread"] if not (one.read or is_question(one))]
    if fresh and asked.is_seen:
        peer.mark_read(fresh)
    values |= _threads(peer, asked) | {"is_open": True, "how": peer.trace(how) if how else None}
    return Page("messages.html", "Messages", values["subject"], values)


def _thread(peer: Peer, id_: str) -> Row:
    """A conversation, the end of a long one, and the last message in it that can be answered."""
    one, thread = peer.message(id_), peer.thread(id_)
    last = next((it for it in reversed(thread) if it.trust != "own"), None)
    who = dict.fromkeys("you" if it.trust == "own" else it.sender for it in thread)
    return {
        "one": one, "thread": thread[-thread_max:], "last": last, "who": list(who),
        "subject": words.start(thread[0].text) or "Message",
    }  # fmt: skip


def write(peer: Peer, asked: Asked) -> Page:
    """A new message."""
    names = [one.name for one in peer.peers() if not one.left]
    values = {"names": names, "to": asked.query.get("to", "")}
    return Page("write.html", "Messages", "A new message", values)


def _threads(peer: Peer, asked: Asked) -> Row:
    before = asked.query.get("before")
    found = peer.conversations(limit=40, before=before)
    return {"threads": found, "older": found[-1].id if len(found) == 40 else None}


# ------------------------------------------------------------------------------------- knowledge


def knowledge(peer: Peer, asked: Asked) -> Page:
    """What is known about something, or what is new."""
    query, by = asked.query.get("q", "").strip(), asked.query.get("by") or None
    # By words alone: what compares meanings takes seconds to load.
    found = peer.recall(query, author=by, kinds=CLAIMS, limit=30, hybrid=False)
    values: Row = {"query": query, "by": by, "hits": found.hits, "topics": {}, "open": []}
    if not (query or by):
        asks = {one.id: one for topic in peer.digest().topics for one in topic.open.entries}
        open_ = [one for id_, one in asks.items() if peer.message(id_).to == "all"]
        values |= {"open": open_, "topics": dict(list(peer.topics().items())[:topics_max])}
    title = f"About {query}" if query else f"What {by} knows" if by else "Knowledge"
    return Page("knowledge.html", "Knowledge", title, values)


def claim(peer: Peer, asked: Asked) -> Page:
    """Who stands behind a claim, who disputes it, and what it rests on."""
    found = peer.why(asked.path["id"])
    says = [
        (one["from"], _SAID[one["link"]], max(one["support"], one["dispute"]), one["link"])
        for one in found.words
    ]
    good, bad = (
        [one[:3] for one in says if (one[3] in _AGAINST) is against][:sides_max]
        for against in (False, True)
    )
    picture = pictures.claim(found.belief, found.disbelief, good, bad)
    values = {"claim": found, "picture": picture}
    return Page("claim.html", "Knowledge", words.start(found.text), values)


PAGES: tuple[tuple[str, Make], ...] = (
    ("/", now), ("/messages", messages), ("/messages/new", write), ("/messages/{id}", message),
    ("/knowledge", knowledge), ("/knowledge/{id}", claim), ("/network", network),
    ("/tasks", tasks.tasks), ("/tasks/{id}", tasks.task), ("/spending", tasks.spending),
)  # fmt: skip
