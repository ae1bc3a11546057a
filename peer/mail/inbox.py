"""What a person asks of a home: inbox, one message, threads, outbox and feed.

Rules: nothing here changes more than the mark "read", or looks further than NETWORK.json.
Start-up counts: this module needs neither keys nor validation, because what our own home
holds was validated when it came in. Names of the own cluster are bare, others full addresses.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from peer.core.rows import Row, moment
from peer.mail.message import Message
from peer.storage import Home
from peer.storage.messages import Message as Stored
from protocol import canonical
from protocol.errors import ShareError, WrongShareError
from protocol.names import full, short
from protocol.records import record

if TYPE_CHECKING:
    from peer.storage.paths import Identity
    from protocol.encryption import Opener

look_seconds = 2.0
TAKEN_IN = "taken_in"  # the news that were taken in, and lie there until a tick clears them away
ALL = "all"
REPLIES = ("note", "question", "answer")
ENCRYPTED = "encrypted"
ANNOUNCEMENT = "announcement"
_STEWARD, _INVITED = "steward", "invited"
_LATEST_MAX = 200  # messages whose conversations are listed at once
_VOUCHED = ("own", "admitted", "retired")
_SAID_BY_SOME = (
    "topics", "severity", "evidence", "claims", "mend", "rule", "key", "value", "version", "roster",
)  # fmt: skip

Progress = Callable[[int, int, str], None]


@record
class Look:
    """What a short look at the shared folder found: why it is out of reach, else what is new.

    `news` is a digest of what this home does not know yet; b"" where it knows everything.
    """

    warning: str | None
    news: bytes


def look(home: Home, identity: Identity) -> Look:
    """Look for mail, for two seconds at most; WrongShareError where it is another network."""
    from peer.core.share import open_share, quick_look
    from registry import news

    share = open_share(identity.share, identity.name)
    members = [one["name"] for one in Mailbox(home, identity).members()]
    feeds, documents = home.received.feeds(), home.documents.digests()
    try:
        found = quick_look(
            lambda: news.look(share, identity.name, members, feeds, documents), look_seconds
        )
    except WrongShareError:
        raise
    except ShareError as error:
        where = identity.share
        return Look(f"{where} cannot be reached, this is what the home holds ({error})", b"")
    if found.marker != home.state.data("marker"):
        from peer.governance.verify import open_marker

        open_marker(found.marker, identity.network, identity.cluster)
    return Look(None, b"" if found.news == home.state.data(TAKEN_IN) else found.news)


class Mailbox:
    """The messages of one home, as its identity sees them."""

    def __init__(self, home: Home, identity: Identity) -> None:
        self.home = home
        self.identity = identity
        self._states: dict[tuple[str, str], str] | None = None
        self._stewards: set[str] = set()
        self._openers: list[Opener] | None = None

    def mark_read(self, messages: list[Stored], at_ms: int) -> None:
        """A person has seen these messages of others."""
        with self.home.transaction():
            self.home.messages.mark_read([one.n for one in messages if not one.mine], at_ms)

    def outbox(self) -> list[Message]:
        """Messages that no receipt covers, each with its `state`."""
        return [self.waiting(stored) for stored in self.home.messages.unacknowledged()]

    def waiting(self, stored: Stored) -> Message:
        """One of them: `queued` (not in the shared folder yet), `delivered`, `expired` or `held`.

        What is held waits for a steward's approval.
        """
        placed = "queued" if stored.placed_at is None else "delivered"
        state = {"expired": "expired", "asked": "held"}.get(stored.state, placed)
        return self.message(stored).and_more(state=state)

    def thread(self, stored: Stored) -> list[Message]:
        """The conversation that a message belongs to: each item, then what answers it.

        `level` is how many items of it stand above; what answers something that is not here has
        level 0, and `orphan` says so.
        """
        found = self.messages(self.home.messages.thread(stored.thread))
        here = {one.id for one in found}
        answers: dict[str | None, list[Message]] = {}
        for one in found:
            answers.setdefault(one.re if one.re in here else None, []).append(one)
        levels, left = dict[str, int](), [(0, one) for one in reversed(answers.get(None, []))]
        while left:
            level, one = left.pop()
            levels[one.id] = level
            left += [(level + 1, answer) for answer in reversed(answers.get(one.id, []))]
        # Ids are hashes, so nobody can close a ring; but if one was here, nothing may vanish.
        levels |= {one.id: 0 for one in found if one.id not in levels}
        by_id = {one.id: one for one in found}
        told = [(by_id[id_], level) for id_, level in levels.items()]
        return [
            one.and_more(level=level, orphan=one.re is not None and one.re not in here)
            for one, level in told
        ]

    def conversations(self, before: int | None, most: int) -> list[Message]:
        """The last message of each conversation, newest first; see `Peer.conversations`."""
        threads: dict[str, list[Stored]] = {}
        for one in self.home.messages.latest(_LATEST_MAX, before):
            threads.setdefault(one.thread, []).append(one)
        found = []
        for several in list(threads.values())[:most]:
            people = [self._short(one.audience if one.mine else one.author) for one in several]
            unread = sum(not one.mine and one.read_at is None for one in several)
            more = {"people": list(dict.fromkeys(people)), "unread": unread}
            found.append(self.message(several[0]).and_more(**more))
        return found

    def answers(self, stored: Stored) -> list[tuple[Stored, Message]]:
        """What others answered to a message, as the home holds it and as people see it."""
        thread = self.home.messages.thread(stored.thread)
        theirs = [one for one in thread if one.audience != ALL and one.author != stored.author]
        pairs = zip(theirs, self.messages(theirs), strict=True)
        return [(one, said) for one, said in pairs if said.re == stored.id and said.kind in REPLIES]

    def feed(self, author: str | None, items_max: int) -> list[Message]:
        """What was published by everybody or by one, newest first."""
        address = author and full(author, self.identity.cluster)
        return self.messages(self.home.messages.published(address, items_max))

    def search(
        self, typed: str, author: str | None, since_ms: int, items_max: int, progress: Progress
    ) -> list[Message]:
        """What has all the typed words, most fitting first, each with a `snippet` around one.

        `since_ms` counts when it came. UsageError where nothing is typed.
        """
        from peer.storage.tokens import plain_words, snippet

        words, search = plain_words(typed), self.home.mail_index
        search.catch_up(progress)
        address = author and full(author, self.identity.cluster)
        ns = search.find(words, author=address, since_ms=since_ms, hits_max=items_max)
        hits = self.messages(self.home.messages.by_number(ns))
        return [one.and_more(snippet=snippet(one.text, words)) for one in hits]

    def unsearched(self, author: str | None, since_ms: int) -> int:
        """How many encrypted messages a search of this author and time passes over."""
        address = author and full(author, self.identity.cluster)
        return self.home.mail_index.encrypted(author=address, since_ms=since_ms)

    def messages(self, several: list[Stored]) -> list[Message]:
        """What the home holds, as people and programs see it."""
        return [self.message(stored) for stored in several]

    def message(self, stored: Stored) -> Message:
        """One of them."""
        value = canonical.decode(stored.data)
        encrypted = stored.kind == ENCRYPTED and bool(stored.understood)
        said = self._unencrypted(stored, value) if encrypted else value
        understood = bool(stored.understood) and said is not None
        said = said or value
        kind, body = said["kind"], said.get("body") or {}
        theirs = self._trust(stored.author, stored.key)
        trust = "own" if stored.mine else theirs
        return Message(
            id=stored.id,
            sender=self._short(stored.author),
            to=self._short(stored.audience),
            kind=kind,
            text=self._text(kind, body) if understood else "",
            at=moment(value["at"]),
            thread=said.get("thread") or stored.thread,
            read=bool(stored.mine) or stored.read_at is not None,
            auto=bool(stored.auto),
            encrypted=encrypted,
            trust=trust,
            steward=trust in _VOUCHED and stored.author in self._stewards,
            priority=value.get("priority", 2),
            re=said.get("re"),
            expires=None if value.get("expires") is None else moment(value["expires"]),
            understood=understood,
            erased=stored.state == "erased",
            attachments=tuple(map(_attachment, said.get("attachments") or ())),
            more=self._more(stored, kind, body) if understood else {"body": value.get("body")},
        )

    def _more(self, stored: Stored, kind: str, body: Row) -> Row:
        """What only some kinds say."""
        more = _more(body)
        if body.get("asker"):
            more["asker"] = self._short(body["asker"])
        if "@" in self._short(stored.author):
            carriers = self.home.knowledge.carriers([stored.id]).get(stored.id, [])
            more["via"] = list(map(self._short, carriers))
        return more | (self._aims(stored.author, body) if kind == ANNOUNCEMENT else {})

    def _unencrypted(self, message: Stored, value: Row) -> Row | None:
        """What is in an encrypted item, in the form of an open one; None where no key opens it."""
        from peer.mail.encryption import opened
        from protocol import wire
        from protocol.messages import stored_item

        if self._openers is None:
            from peer.core.keys import encryption_keys

            path = self.home.db.path
            self._openers = [] if path == ":memory:" else encryption_keys(os.path.dirname(path))
        item, network = stored_item(message.data, understood=True), self.identity.network
        found = opened(self.home, item, network, message.audience, self._openers)
        if found is None or found.item.body is None:
            return None
        head = wire.dump(found.item.head)
        return head | {
            "body": wire.dump(found.item.body),
            "attachments": [wire.dump(one) for one in found.files],
        }

    def _aims(self, author: str, body: Row) -> Row:
        """Which goals an announcement serves, and what is odd about that by those in force now."""
        from peer.governance.goals import policy_for

        serves = body.get("serves") or []
        holds = policy_for(self.home, self.identity.network, author)
        return {"serves": serves, "flag": holds.flag(serves)}

    def _text(self, kind: str, body: Row) -> str:
        """What a body says in words, whatever its kind; what it quotes is marked as that."""
        if kind == "digest":
            return "\n".join(body["lines"])
        if kind != "request":
            return _text(body)
        asked = body["item"] if isinstance(body["item"].get("body"), dict) else {"body": {}}
        quoted = self._text("", asked["body"]) or "(no text)"
        to = self._short(body["audience"])
        asks = f"asks whether this {asked.get('kind', 'item')} may go to {to}:"
        if asked.get("kind") == "task":
            asks = "asks whether it may run this:"
        return "\n> ".join([asks, *quoted.split("\n")])

    def _short(self, address: str) -> str:
        return short(address, self.identity.cluster)

    def members(self) -> list[Row]:
        """The members by the roster in force: the one that the last tick noted, or worked out."""
        digest, _, until = (self.home.state.text("roster") or "").partition(" ")
        if digest and (not until or self.home.state.number("last_wall") < int(until)):
            stored = self.home.documents.get(digest)
            if stored is not None:
                members: list[Row] = canonical.decode(stored.data)["signed"]["members"]
                return members
        from peer.governance import in_force
        from protocol import wire

        found = in_force.roster_in_force(self.home, self.identity.network, self.identity.cluster)
        return [] if found is None else wire.dump(found)["members"]

    def vouched(self, author: str, key: str) -> str:
        """What the roster in force says of a key; see `Message.trust`."""
        return self._trust(author, key)

    def _trust(self, author: str, key: str | None) -> str:
        """What the roster in force says of the key that signed: admitted, retired and so on.

        The key of a code is called compromised as soon as its peer has another one. That is no
        news of a theft, so it is `invited` here (`protocol.governance.documents.Member.came_with`).
        """
        if self._states is None:
            self._states = {}
            for member in self.members():
                address = f"{member['name']}@{self.identity.cluster}"
                if _STEWARD in member.get("roles", ()):
                    self._stewards.add(address)
                for known in member["keys"]:
                    self._states[address, known["key"]] = known.get("state", "active")
                first = address, member["keys"][0]["key"]
                is_invited = _INVITED in member.get("roles", ()) and not member.get("reused")
                if is_invited and self._states[first] == "compromised":
                    self._states[first] = _INVITED
        state = self._states.get((author, key or ""), "unknown")
        return "admitted" if state == "active" else state


def _text(body: Row) -> str:
    if "value" in body:
        what = f"{body['key']} = {body['value']}"
        if "yes" in body:
            return f"{'yes' if body['yes'] else 'no'} to {what}"
        return "\n".join(filter(None, (what, body.get("because"))))
    return str(body.get("text") or body.get("because") or "")


def _attachment(one: Row) -> Row:
    return {"name": one["name"], "size": one["size"], "sha256": one["sha256"]}


def _more(body: Row) -> Row:
    """What only some kinds say: topics, confidence (0 to 1), severity and so on."""
    more = {k: body[k] for k in _SAID_BY_SOME if body.get(k)}
    if "over" in body:
        more |= {"level": body["level"], "over": body["over"], "times": body["times"]}
    if "until" in body:
        more |= {"audience": body["audience"], "until": moment(body["until"])}
    if "confidence" in body:
        more["confidence"] = body["confidence"] / 1000
    if "items" in body:
        from protocol.messages import id_of_hash

        more["erases"] = [id_of_hash(digest) for digest in body["items"]]
    return more
