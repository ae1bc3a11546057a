"""Approvals: what a peer asked stewards for and, in a steward's mailbox, what peers ask.

Rules: what a steward says yes or no to is worked out from the item that a request carries, never
from what the request claims of it. The words of others are kept apart from ours, so that whoever
shows them can mark them as quoted. Not here: what an answer causes (`peer.governance.approvals`).
"""

from __future__ import annotations

from operator import itemgetter

from peer.core.context import Context
from peer.core.rows import Row, moment, one_line
from peer.governance.in_force import authorization
from peer.stewards.proof import signed_answer
from peer.stewards.signing import Signing
from peer.storage.approvals import Approval
from peer.voting.proposals import find_proposal
from protocol import DAY_MS, canonical
from protocol.errors import NotFoundError, RuleError, SomaError, UsageError
from protocol.governance.documents import DECISION, Decision, contains
from protocol.governance.in_force import RUN, effect_to
from protocol.governance.request import Asked, kind_of, open_request
from protocol.governance.trust import grace_ms
from protocol.messages import Encrypted, Item, Request, Task, stored_item
from protocol.records import record

answer_days = 7  # how long a yes permits what it names
id_chars_min = 4
# Of an item; what nobody knows, who asks may fill with anything, and it would go out as well.
_TOLD_ELSEWHERE = frozenset(
    ("author", "kind", "salt", "at", "auto", "depth", "priority", "attachments", "body")
)
_FILE = frozenset(("name", "size", "sha256"))


@record
class Answerable:
    """Something that a steward can say yes or no to, in a decision over `hash` for `scope`.

    `words` are ours, `quoted` those of who asks. `votes`: it is for peers to agree on, and a
    steward can only say no. `message` is the row of the message that asked.
    """

    id: str
    hash: str
    scope: str
    words: tuple[str, ...]
    quoted: tuple[str, ...]
    message: int | None = None
    votes: bool = False


@record
class Answered:
    """What a steward said; `again`: that was said before. `digest` names the document."""

    what: Answerable
    decision: str
    digest: str
    again: bool


def approval_rows(peer: Context) -> list[Row]:
    """What waits for an answer, or got one, oldest first: of a mailbox what others ask of it."""
    if authorization(peer).is_mailbox:
        return [
            _request_row(peer, message, body, asked) for message, body, asked in _requests(peer)
        ]
    return [_ask_row(peer, ask) for ask in peer.home.approvals.all()]


def open_requests(peer: Context) -> list[Row]:
    """What waits for this steward's answer, in the form of `peer.api.overview.concerns`."""
    if not authorization(peer).is_mailbox:
        return []
    return _open(peer, "`peer approvals` shows it; `peer approve {}`, or `peer deny`")


def own_requests(peer: Context) -> list[Row]:
    """The same of a peer that is no steward's mailbox: what it has asked them for."""
    if authorization(peer).is_mailbox:
        return []
    return _open(peer, "a steward says yes where the key is: `peer approve {}`")


def _open(peer: Context, mend: str) -> list[Row]:
    return [
        {
            "key": f"request:{row['id']}", "level": "human", "since": row["at"],
            "text": _wish(row), "mend": mend.format(row["id"][:8]),
            "from": row["from"], "id": row["request"],
        }
        for row in approval_rows(peer)
        if row["state"] == "open"
    ]  # fmt: skip


def _wish(row: Row) -> str:
    if row["effect"] == RUN:
        return f"{row['from']} wants to run by {row['kind']}: {one_line(row['text'], 80)}"
    return f"{row['from']} asks to {row['effect']} {row['kind']} to {row['to']}"


def _ask_row(peer: Context, ask: Approval) -> Row:
    stored = peer.home.messages.get(ask.item, cancelled=True)
    if stored.has_content:
        content = _content(stored_item(stored.data, understood=bool(stored.understood)))
    else:
        content = _describe_missing_content(ask.kind, canonical.decode(stored.data))
    until = moment(ask.until)
    return {
        "id": ask.item, "request": None, "from": peer.name, "to": peer.bare(ask.audience),
        "state": ask.state, "because": ask.because, "rule": ask.rule, "effect": ask.effect,
        "at": moment(ask.at), "until": until, "hash": ask.hash,
        "signed": signed_answer(peer, ask.hash, peer.address), **content,
    }  # fmt: skip


def _request_row(
    peer: Context, message: Item, body: Request, asked: Asked | RuleError
) -> Row:  # fmt: skip
    row = {
        "request": message.id, "from": peer.bare(message.head.author),
        "effect": effect_to(body.audience, message.head.author),
        "to": peer.bare(body.audience), "rule": body.rule,
        "at": moment(message.head.at), "until": moment(body.until),
    }  # fmt: skip
    if isinstance(asked, RuleError):
        nothing = _describe_missing_content("", body.item)
        return {"id": message.id, "state": "invalid", "because": str(asked), "hash": None} | (
            {"signed": None} | row | nothing
        )
    state, because = _state(peer, asked, body)
    return {
        "id": asked.item.id, "state": state, "because": because, "hash": asked.hash,
        "signed": signed_answer(peer, asked.hash, asked.author), **row, **_content(asked.item),
    }  # fmt: skip


def _content(item: Item) -> Row:
    said = canonical.decode(item.data)
    body = said.get("body") or {}
    files = [{"name": f.name, "size": f.size, "sha256": f.sha256} for f in item.head.attachments]
    return {
        "kind": kind_of(item),
        "text": str(body.get("text") or body.get("because") or ""),
        "encrypted": item.head.kind == Encrypted.kind,
        "attachments": files,
        "item": said,
    }


def _describe_missing_content(kind: str, item: object) -> Row:
    """Return the fields of `_content` for an item that is invalid, cancelled or erased."""
    return {"kind": kind, "text": "", "encrypted": False, "attachments": [], "item": item}


def _state(peer: Context, asked: Asked, body: Request) -> tuple[str, str]:
    said, now = authorization(peer).decided(asked.hash, asked.author), peer.clock.wall_ms()
    if said is not None and said.decision == "deny":
        return "denied", said.because
    if said is not None and (said.until is None or now < said.until):
        return "approved", said.because
    return ("open" if now < body.until else "expired"), ""


def _requests(peer: Context) -> list[tuple[Item, Request, Asked | RuleError]]:
    """Every request that this mailbox holds: its message, its body, and what it really asks.

    First what runs for its own steward: that is asked for in no message.
    """
    found: list[tuple[Item, Request, Asked | RuleError]] = []
    for ask in peer.home.approvals.all():
        stored = peer.home.messages.get(ask.item, cancelled=True)
        if ask.state in ("open", "approved", "denied") and stored.has_content:
            item = stored_item(stored.data, understood=True)
            body = Request(
                audience=ask.audience, item=canonical.decode(item.data), rule=ask.rule,
                until=ask.until,
            )  # fmt: skip
            mine = Asked(peer.address, ask.effect, ask.audience, item, ask.hash)
            found.append((item, body, mine))
    for matter in peer.home.escalations.all(Request.kind):
        stored = peer.home.messages.get(matter.item)
        message = stored_item(stored.data, understood=bool(stored.understood))
        if not isinstance(message.body, Request):
            continue
        asked: Asked | RuleError
        try:
            asked = open_request(message.body, peer.identity.network, message.head.author)
        except RuleError as error:
            asked = error
        found.append((message, message.body, asked))
    return found


def find_request(peer: Context, prefix: str) -> Answerable | None:
    """The request for the item, or in the message, whose id begins with `prefix`; None: no such.

    UsageError where several fit, RuleError where it asks nothing that can be said yes to.
    """
    found = [
        (message, body, asked)
        for message, body, asked in _requests(peer)
        if message.id.startswith(prefix)
        or (isinstance(asked, Asked) and asked.item.id.startswith(prefix))
    ]
    if not found:
        return None
    if len(found) > 1:
        which = ", ".join(f"{message.id[:8]} of {message.head.author}" for message, _, _ in found)
        raise UsageError(f"{prefix} fits several; name a request by its own id: {which}")
    message, body, asked = found[0]
    if isinstance(asked, RuleError):
        raise asked
    return Answerable(
        asked.item.id,
        asked.hash,
        asked.author,
        _words(peer, body, asked),
        _quoted(asked.item),
        peer.home.messages.get(message.id).n,
    )


def _words(peer: Context, body: Request, asked: Asked) -> tuple[str, ...]:
    kind, encrypted = asked.item.head.kind, asked.item.head.kind == Encrypted.kind
    to = "everybody" if asked.effect == "publish" else asked.audience
    wish = f"asks to {asked.effect} this {kind} to {to}"
    if isinstance(asked.item.body, Task):
        wish = f"wants to run this on its own machine, by {asked.item.body.method}"
    words = [
        f"{asked.author} {wish}",
        f"exactly these bytes, and once: item {asked.item.id}, hash {asked.hash}",
    ]
    if encrypted:
        words.append("it is encrypted for its reader: what it says cannot be seen here")
    words += [
        f"with a file of {file.size} bytes, sha256 {file.sha256}"
        for file in asked.item.head.attachments
    ]
    if peer.clock.wall_ms() >= body.until:
        words.append("its term is over by the asker's clock, so a yes may change nothing any more")
    return tuple(words)


def _quoted(item: Item) -> tuple[str, ...]:
    """What the asker wrote: the text, and every other member of what would go out."""
    said = canonical.decode(item.data)
    body = said.get("body") or {}
    lines = str(body.get("text") or body.get("because") or "").split("\n")
    # A list: a name that stands in two places hides neither.
    rest = [(name, value) for name, value in body.items() if name not in ("text", "because")]
    if body.get("text") and body.get("because"):
        rest.append(("because", body["because"]))
    rest += [(name, value) for name, value in said.items() if name not in _TOLD_ELSEWHERE]
    files = said.get("attachments") or []
    rest.append(("files", [one.get("name", "") if one.keys() <= _FILE else one for one in files]))
    lines += [
        f"{name}: {canonical.encode(value).decode()}"
        for name, value in sorted(rest, key=itemgetter(0))
        if value
    ]
    return tuple(lines)


def find_vote(peer: Context, prefix: str) -> Answerable | None:
    """The proposal whose id begins with `prefix`; None: no such, or it is another thing."""
    try:
        found = find_proposal(peer, prefix)
    except (NotFoundError, UsageError):
        return None
    return Answerable(found.id, found.hash, found.scope, (found.words,), found.quoted, votes=True)


def find_answerable(peer: Context, prefix: str) -> Answerable:
    """What the beginning of an id means in a mailbox; NotFoundError where it means nothing."""
    if len(prefix) < id_chars_min:
        raise UsageError(f"give at least {id_chars_min} characters of the id, not {prefix!r}")
    found = find_request(peer, prefix) or find_vote(peer, prefix)
    if found is None:
        raise NotFoundError(
            f"nothing called {prefix} waits for an answer; `peer tick --as {peer.name}` fetches"
            " what peers ask, and `peer approvals` lists it"
        )
    return found


def sign_answer(
    signing: Signing, peer: Context, what: Answerable, *, yes: bool, because: str = ""
) -> Answered:
    """Sign and place a decision over exactly this; what was said before is only placed again.

    `peer` is the mailbox of the steward who signs. SomaError for a yes after a no: the no holds.
    WaitingError where more stewards have to say it.
    """
    if yes and what.votes:
        raise UsageError("peers agree on this by vote; a steward can only say no (`peer deny`)")
    word = "approve" if yes else "deny"
    said = _decided(signing, what)
    if yes and "deny" in said:
        raise SomaError("it was denied, and a no holds; let the asker ask again")
    if word in said:
        signing.put_back()
        return Answered(what, word, said[word], again=True)
    now = signing.clock.wall_ms()
    begun = _begun(signing, what, word)
    document = signing.sign(
        begun
        or Decision(
            network=signing.identity.network,
            decision="approve" if yes else "deny",
            scope=what.scope,
            of=what.hash,
            salt=canonical.b32(signing.entropy.draw(16)),
            at=now,
            until=now + answer_days * DAY_MS if yes else None,
            because=because,
        )
    )
    with peer.home.transaction():
        peer.home.documents.remember(document, now)
        if what.message is not None:
            peer.home.messages.mark_read([what.message], now)
    return Answered(what, word, document.digest, again=False)


def _begun(signing: Signing, what: Answerable, word: str) -> Decision | None:
    """What another steward said of this already, and waits for more of them to say it.

    Only what this steward would have said, too: for exactly who asks, and for no longer.
    """
    now, longest = signing.clock.wall_ms(), answer_days * DAY_MS + grace_ms
    bodies = [part.body for part in signing.known().parts if isinstance(part.body, Decision)]
    return next(
        (
            body
            for body in bodies
            if (body.of, body.decision, body.scope) == (what.hash, word, what.scope)
            and (word == "deny" or now < (body.until or 0) <= now + longest)
        ),
        None,
    )


def _decided(signing: Signing, what: Answerable) -> dict[str, str]:
    """What was said of this and still permits or forbids it → the digest of the document.

    What was said of the same hash for somebody else is no answer here.
    """
    now, found = signing.clock.wall_ms(), dict[str, str]()
    for document in signing.documents(DECISION):
        body = document.body
        assert isinstance(body, Decision)
        no = body.decision == "deny" and contains(body.scope, what.scope)
        yes = body.scope == what.scope and (body.until is None or now < body.until)
        if body.of == what.hash and (no or yes):
            found[body.decision] = document.digest
    return found
