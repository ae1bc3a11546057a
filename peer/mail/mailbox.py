"""What a person asks of a home: inbox, one message, threads, outbox and feed.

Rules: nothing here changes more than the mark "read", or looks further than NETWORK.json.
Start-up counts: this module needs neither keys nor validation, because what our own home
holds was validated when it came in. Names of the own cluster are bare, others full addresses.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from peer.core.text import Row, format_timestamp
from peer.mail.message import Message
from peer.storage import Home
from peer.storage.messages import StoredMessage as Stored
from soma_protocol import canonical
from soma_protocol.errors import ShareError, WrongShareError
from soma_protocol.names import to_full_address, to_short_name
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.storage.paths import Identity
    from soma_protocol.encryption import DecryptionKey

POLL_TIMEOUT_S = 2.0
RECEIVED_CHANGES_KEY = (
    "taken_in"  # the news that were taken in, and lie there until a tick clears them away
)
ALL = "all"
REPLY_KINDS = ("note", "question", "answer")
ENCRYPTED = "encrypted"
ANNOUNCEMENT = "announcement"
_STEWARD = "steward"
_INVITED = "invited"
_MAX_SCANNED_MESSAGES = 200  # messages whose conversations are listed at once
_TRUSTED_KEY_STATES = ("own", "admitted", "retired")
_OPTIONAL_BODY_FIELDS = (
    "topics",
    "severity",
    "evidence",
    "claims",
    "mend",
    "rule",
    "key",
    "value",
    "version",
    "roster",
)

Progress = Callable[[int, int, str], None]


@record
class PollResult:
    """What a short look at the shared folder found: why it is out of reach, else what is new.

    `news` is a digest of what this home does not know yet; b"" where it knows everything.
    """

    warning: str | None
    changes: bytes


def poll_for_changes(home: Home, identity: Identity) -> PollResult:
    """Look for mail, for two seconds at most; WrongShareError where it is another network."""
    from peer.core.shared_folder import call_with_timeout, open_share
    from soma_registry import changes

    share = open_share(identity.share, identity.name)
    members = [one["name"] for one in Mailbox(home, identity).list_members()]
    feeds = home.received.get_feed_positions()
    documents = home.documents.get_digests()
    try:
        found = call_with_timeout(
            lambda: changes.detect_changes(share, identity.name, members, feeds, documents),
            POLL_TIMEOUT_S,
        )
    except WrongShareError:
        raise
    except ShareError as error:
        where = identity.share
        return PollResult(f"{where} cannot be reached, this is what the home holds ({error})", b"")
    if found.marker != home.state.get_bytes("marker"):
        from peer.governance.verify_documents import open_marker

        open_marker(found.marker, identity.network, identity.cluster)
    return PollResult(
        None,
        b""
        if found.change_digest == home.state.get_bytes(RECEIVED_CHANGES_KEY)
        else found.change_digest,
    )


class Mailbox:
    """The messages of one home, as its identity sees them."""

    def __init__(self, home: Home, identity: Identity) -> None:
        self.home = home
        self.identity = identity
        self._key_states: dict[tuple[str, str], str] | None = None
        self._stewards: set[str] = set()
        self._decryption_keys: list[DecryptionKey] | None = None

    def mark_read(self, messages: list[Stored], now_ms: int) -> None:
        """A person has seen these messages of others."""
        with self.home.transaction():
            self.home.messages.mark_read(
                [one.row_id for one in messages if not one.is_local], now_ms
            )

    def list_unacknowledged(self) -> list[Message]:
        """Messages that no receipt covers, each with its `state`."""
        return [
            self.to_pending_message(stored) for stored in self.home.messages.list_unacknowledged()
        ]

    def to_pending_message(self, stored: Stored) -> Message:
        """One of them: `queued` (not in the shared folder yet), `delivered`, `expired` or `held`.

        What is held waits for a steward's approval.
        """
        placed = "queued" if stored.placed_at is None else "delivered"
        state = {"expired": "expired", "asked": "held"}.get(stored.state, placed)
        return self.to_message(stored).with_fields(state=state)

    def list_thread(self, stored: Stored) -> list[Message]:
        """The conversation that a message belongs to: each item, then what answers it.

        `level` is how many items of it stand above; what answers something that is not here has
        level 0, and `orphan` says so.
        """
        found = self.to_messages(self.home.messages.list_thread(stored.thread))
        here = {one.id for one in found}
        answers: dict[str | None, list[Message]] = {}
        for one in found:
            answers.setdefault(one.re if one.re in here else None, []).append(one)
        levels = dict[str, int]()
        left = [(0, one) for one in reversed(answers.get(None, []))]
        while left:
            level, one = left.pop()
            levels[one.id] = level
            left += [(level + 1, answer) for answer in reversed(answers.get(one.id, []))]
        # Ids are hashes, so nobody can close a ring; but if one was here, nothing may vanish.
        levels |= {one.id: 0 for one in found if one.id not in levels}
        by_id = {one.id: one for one in found}
        told = [(by_id[id_], level) for id_, level in levels.items()]
        return [
            one.with_fields(level=level, orphan=one.re is not None and one.re not in here)
            for one, level in told
        ]

    def list_conversations(self, before: int | None, limit: int) -> list[Message]:
        """The last message of each conversation, newest first; see `Peer.conversations`."""
        threads: dict[str, list[Stored]] = {}
        for one in self.home.messages.list_latest(_MAX_SCANNED_MESSAGES, before):
            threads.setdefault(one.thread, []).append(one)
        found = []
        for several in list(threads.values())[:limit]:
            people = [
                self._shorten(one.audience if one.is_local else one.author) for one in several
            ]
            unread = sum(not one.is_local and one.read_at is None for one in several)
            more = {"people": list(dict.fromkeys(people)), "unread": unread}
            found.append(self.to_message(several[0]).with_fields(**more))
        return found

    def list_replies(self, stored: Stored) -> list[tuple[Stored, Message]]:
        """What others answered to a message, as the home holds it and as people see it."""
        thread = self.home.messages.list_thread(stored.thread)
        theirs = [one for one in thread if one.audience != ALL and one.author != stored.author]
        pairs = zip(theirs, self.to_messages(theirs), strict=True)
        return [
            (one, said) for one, said in pairs if said.re == stored.id and said.kind in REPLY_KINDS
        ]

    def list_feed(self, author: str | None, max_items: int) -> list[Message]:
        """What was published by everybody or by one, newest first."""
        address = author and to_full_address(author, self.identity.cluster)
        return self.to_messages(self.home.messages.list_published(address, max_items))

    def search(
        self, query: str, author: str | None, since_ms: int, max_items: int, progress: Progress
    ) -> list[Message]:
        """What has all the typed words, most fitting first, each with a `snippet` around one.

        `since_ms` counts when it came. UsageError where nothing is typed.
        """
        from peer.storage.tokenizer import make_snippet, tokenize_query

        words = tokenize_query(query)
        search = self.home.mail_index
        search.update(progress)
        address = author and to_full_address(author, self.identity.cluster)
        ns = search.search(words, author=address, since_ms=since_ms, max_hits=max_items)
        hits = self.to_messages(self.home.messages.get_by_row_ids(ns))
        return [one.with_fields(snippet=make_snippet(one.text, words)) for one in hits]

    def count_encrypted(self, author: str | None, since_ms: int) -> int:
        """How many encrypted messages a search of this author and time passes over."""
        address = author and to_full_address(author, self.identity.cluster)
        return self.home.mail_index.count_encrypted(author=address, since_ms=since_ms)

    def to_messages(self, stored_messages: list[Stored]) -> list[Message]:
        """What the home holds, as people and programs see it."""
        return [self.to_message(stored) for stored in stored_messages]

    def to_message(self, stored: Stored) -> Message:
        """One of them."""
        value = canonical.decode(stored.data)
        encrypted = stored.kind == ENCRYPTED and bool(stored.understood)
        said = self._decrypt(stored, value) if encrypted else value
        understood = bool(stored.understood) and said is not None
        said = said or value
        kind = said["kind"]
        body = said.get("body") or {}
        theirs = self._look_up_key(stored.author, stored.key)
        trust = "own" if stored.is_local else theirs
        return Message(
            id=stored.id,
            sender=self._shorten(stored.author),
            to=self._shorten(stored.audience),
            kind=kind,
            text=self._render_text(kind, body) if understood else "",
            at=format_timestamp(value["at"]),
            thread=said.get("thread") or stored.thread,
            read=bool(stored.is_local) or stored.read_at is not None,
            auto=bool(stored.auto),
            encrypted=encrypted,
            trust=trust,
            steward=trust in _TRUSTED_KEY_STATES and stored.author in self._stewards,
            priority=value.get("priority", 2),
            re=said.get("re"),
            expires=None if value.get("expires") is None else format_timestamp(value["expires"]),
            understood=understood,
            erased=stored.state == "erased",
            attachments=tuple(map(_describe_attachment, said.get("attachments") or ())),
            more=self._build_extra_fields(stored, kind, body)
            if understood
            else {"body": value.get("body")},
        )

    def _build_extra_fields(self, stored: Stored, kind: str, body: Row) -> Row:
        """What only some kinds say."""
        more = _extract_optional_fields(body)
        if body.get("asker"):
            more["asker"] = self._shorten(body["asker"])
        if "@" in self._shorten(stored.author):
            carriers = self.home.knowledge.get_bridges([stored.id]).get(stored.id, [])
            more["via"] = list(map(self._shorten, carriers))
        return more | (self._describe_goals(stored.author, body) if kind == ANNOUNCEMENT else {})

    def _decrypt(self, message: Stored, value: Row) -> Row | None:
        """What is in an encrypted item, in the form of an open one; None where no key opens it."""
        from peer.mail.encryption import decrypt_with_keys
        from soma_protocol import wire
        from soma_protocol.messages import load_stored_item

        if self._decryption_keys is None:
            from peer.core.keys import load_decryption_keys

            path = self.home.db.path
            self._decryption_keys = (
                [] if path == ":memory:" else load_decryption_keys(os.path.dirname(path))
            )
        item = load_stored_item(message.data, understood=True)
        network = self.identity.network
        found = decrypt_with_keys(self.home, item, network, message.audience, self._decryption_keys)
        if found is None or found.item.body is None:
            return None
        head = wire.dump(found.item.head)
        return head | {
            "body": wire.dump(found.item.body),
            "attachments": [wire.dump(one) for one in found.files],
        }

    def _describe_goals(self, author: str, body: Row) -> Row:
        """Which goals an announcement serves, and what is odd about that by those in force now."""
        from peer.governance.goals import load_policy

        serves = body.get("serves") or []
        holds = load_policy(self.home, self.identity.network, author)
        return {"serves": serves, "flag": holds.check_goals(serves)}

    def _render_text(self, kind: str, body: Row) -> str:
        """What a body says in words, whatever its kind; what it quotes is marked as that."""
        if kind == "digest":
            return "\n".join(body["lines"])
        if kind != "request":
            return _extract_text(body)
        asked = body["item"] if isinstance(body["item"].get("body"), dict) else {"body": {}}
        quoted = self._render_text("", asked["body"]) or "(no text)"
        to = self._shorten(body["audience"])
        asks = f"asks whether this {asked.get('kind', 'item')} may go to {to}:"
        if asked.get("kind") == "task":
            asks = "asks whether it may run this:"
        return "\n> ".join([asks, *quoted.split("\n")])

    def _shorten(self, address: str) -> str:
        return to_short_name(address, self.identity.cluster)

    def list_members(self) -> list[Row]:
        """The members by the roster in force: the one that the last tick noted, or worked out."""
        digest, _, until = (self.home.state.get_text("roster") or "").partition(" ")
        if digest and (not until or self.home.state.get_int("last_wall") < int(until)):
            stored = self.home.documents.get(digest)
            if stored is not None:
                members: list[Row] = canonical.decode(stored.data)["signed"]["members"]
                return members
        from peer.governance import authorization
        from soma_protocol import wire

        found = authorization.load_effective_roster(
            self.home, self.identity.network, self.identity.cluster
        )
        return [] if found is None else wire.dump(found)["members"]

    def get_key_trust(self, author: str, key: str) -> str:
        """What the roster in force says of a key; see `Message.trust`."""
        return self._look_up_key(author, key)

    def _look_up_key(self, author: str, key: str | None) -> str:
        """What the roster in force says of the key that signed: admitted, retired and so on.

        The key of a code is called compromised as soon as its peer has another one. That is no
        news of a theft, so it is `invited` here (`soma_protocol.governance.documents.Member.is_invitation_key`).
        """
        if self._key_states is None:
            self._key_states = {}
            for member in self.list_members():
                address = f"{member['name']}@{self.identity.cluster}"
                if _STEWARD in member.get("roles", ()):
                    self._stewards.add(address)
                for known in member["keys"]:
                    self._key_states[address, known["key"]] = known.get("state", "active")
                first = address, member["keys"][0]["key"]
                is_invited = _INVITED in member.get("roles", ()) and not member.get("reused")
                if is_invited and self._key_states[first] == "compromised":
                    self._key_states[first] = _INVITED
        state = self._key_states.get((author, key or ""), "unknown")
        return "admitted" if state == "active" else state


def _extract_text(body: Row) -> str:
    if "value" in body:
        what = f"{body['key']} = {body['value']}"
        if "yes" in body:
            return f"{'yes' if body['yes'] else 'no'} to {what}"
        return "\n".join(filter(None, (what, body.get("because"))))
    return str(body.get("text") or body.get("because") or "")


def _describe_attachment(attachment: Row) -> Row:
    return {"name": attachment["name"], "size": attachment["size"], "sha256": attachment["sha256"]}


def _extract_optional_fields(body: Row) -> Row:
    """What only some kinds say: topics, confidence (0 to 1), severity and so on."""
    more = {k: body[k] for k in _OPTIONAL_BODY_FIELDS if body.get(k)}
    if "over" in body:
        more |= {"level": body["level"], "over": body["over"], "times": body["times"]}
    if "until" in body:
        more |= {"audience": body["audience"], "until": format_timestamp(body["until"])}
    if "confidence" in body:
        more["confidence"] = body["confidence"] / 1000
    if "items" in body:
        from soma_protocol.messages import id_of_hash

        more["erases"] = [id_of_hash(digest) for digest in body["items"]]
    return more
