"""Query a home's inbox, threads, outbox and feed.

This module changes only the read flag, and reads the shared folder only to poll for changes. To
keep start-up fast it imports neither keys nor validation: stored items were validated on arrival.
Peers in the local cluster are shown by short name, others by full address.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from peer.bus.mail.hooks import get_routing
from peer.bus.mail.message import Message, MessageAction
from peer.home.storage import Home, state_keys
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.paths import get_home_root, is_git_url
from peer.home.storage.statistics import may_be_reassigned
from peer.home.text import Row, format_timestamp
from soma_protocol import canonical
from soma_protocol.errors import ShareError, WrongShareError
from soma_protocol.names import to_full_address, to_short_name
from soma_protocol.records import field_names, record

if TYPE_CHECKING:
    from peer.home.storage.paths import Identity
    from peer.trust.policy import Classifier
    from soma_registry.interface import Share

POLL_TIMEOUT_S = 2.0
ALL = "all"
RESTRICTED = "restricted"
_COMPLETION = "completion"  # It has no text, and only ends an agent's interim replies.
REPLY_KINDS = ("note", "question", "answer")
_STEWARD = "steward"
_MAX_SCANNED_MESSAGES = 5  # The latest of a conversation, which give its participants.
_TRUSTED_KEY_STATES = ("own", "admitted", "retired")
_SESSION_FIELDS = (
    "agent",
    "to_session",
    "from_session",
    "repository",
    "wake_depth",
    "is_interim",
    "from_person",
    "to_person",
)
_ACTION_FIELDS = tuple(MessageAction.__annotations__)
# The displayed fields of the usual messages, which spare `peer inbox` the import of all kinds.
_COMMON_KIND_FIELDS: dict[str, tuple[str, ...]] = {
    "note": ("text", "routine", "is_cancellation"),
    "question": ("text", "topics", "asker", "squad"),
    "answer": ("text", "insights"),
    "alert": ("text", "severity"),
}
_OPTIONAL_BODY_FIELDS = (
    "topics",
    "goals",
    "severity",
    "is_cancellation",
    "evidence",
    "insights",
    "remedy",
    "rule",
    "key",
    "value",
    "version",
    "roster",
    "squad",
    "routine",
)


@record
class PollResult:
    """The result of checking the shared folder for new files.

    Attributes:
        warning: Why the folder is unavailable, or None.
        changes: A digest of the files that the home has not received, or empty if there are none.
    """

    warning: str | None
    changes: bytes


def poll_for_changes(home: Home, identity: Identity, drive: Share | None = None) -> PollResult:
    """Check the shared folder for new mail, waiting at most `POLL_TIMEOUT_S` for a drive.

    Args:
        home: The peer's database.
        identity: The peer.
        drive: The network drive from which the caller will receive, for half of that time.

    Raises:
        WrongShareError: The folder belongs to another network.
    """
    from peer.home.shared_folder import call_with_timeout, open_share
    from soma_registry import changes
    from soma_registry.drive.access import share_reads

    share = drive or open_share(
        identity.share, identity.name, home=get_home_root(os.path.dirname(home.db.path))
    )
    members = [member["name"] for member in Mailbox(home, identity).list_members()]
    feeds = home.received.get_feed_positions()
    documents = home.documents.get_digests()
    try:
        with share_reads(share):
            scan = call_with_timeout(
                lambda: changes.detect_changes(share, identity.name, members, feeds, documents),
                POLL_TIMEOUT_S / 2 if drive else POLL_TIMEOUT_S,
                share=share,
            )
    except WrongShareError:
        raise
    except ShareError as error:
        # A git error already names the remote, which may be reachable but refuse the login.
        is_git = is_git_url(identity.share)
        problem = str(error) if is_git else f"cannot reach {identity.share} ({error})"
        return PollResult(f"{problem}; showing locally stored messages, which may not be all", b"")
    if scan.marker != home.state.get(state_keys.NETWORK_MARKER):
        from peer.trust.governance.verify_documents import verify_network_marker

        verify_network_marker(scan.marker, identity.network, identity.cluster)
    if scan.digest == home.state.get(state_keys.RECEIVED_CHANGES):
        return PollResult(None, b"")
    return PollResult(None, scan.digest)


class Mailbox:
    """Queries for one peer's stored messages, returned in their display form."""

    def __init__(self, home: Home, identity: Identity) -> None:
        self.home = home
        self.identity = identity
        self._key_states: dict[tuple[str, str], str] | None = None
        self._stewards: set[str] = set()

    def mark_read(self, messages: list[StoredMessage], now_ms: int) -> None:
        """Mark received messages as read. The peer's own messages are ignored."""
        with self.home.transaction():
            self.home.messages.mark_read(
                [message.row_id for message in messages if not message.is_local], now_ms
            )

    def to_pending_message(self, stored: StoredMessage) -> Message:
        """Convert an unacknowledged message for display and add its delivery `state`.

        The state is `queued` (not in the shared folder yet), `delivered`, `expired` or `held`
        (awaiting a steward's approval).
        """
        delivery_state = "queued" if stored.delivered_at is None else "delivered"
        state = stored.state if stored.state in ("expired", "held") else delivery_state
        return self.to_message(stored).with_fields(state=state)

    def list_thread(self, stored: StoredMessage) -> list[Message]:
        """Return a message's thread in depth-first order, each message followed by its replies.

        Each message gets a `level`, its depth in the thread. A reply to a message that is not
        stored has level 0 and `orphan` set.
        """
        thread = self.home.messages.list_thread(stored.thread)
        messages = self.to_messages([entry for entry in thread if entry.kind != _COMPLETION])
        known_ids = {message.id for message in messages}
        replies: dict[str | None, list[Message]] = {}
        for message in messages:
            replies.setdefault(message.re if message.re in known_ids else None, []).append(message)
        levels = dict[str, int]()
        stack = [(0, message) for message in reversed(replies.get(None, []))]
        while stack:
            level, message = stack.pop()
            levels[message.id] = level
            stack += [(level + 1, reply) for reply in reversed(replies.get(message.id, []))]
        # Ids are hashes, so a cycle is impossible. Even so, no message may be left out.
        levels |= {message.id: 0 for message in messages if message.id not in levels}
        by_id = {message.id: message for message in messages}
        ordered = [(by_id[message_id], level) for message_id, level in levels.items()]
        return [
            message.with_fields(
                level=level, orphan=message.re is not None and message.re not in known_ids
            )
            for message, level in ordered
        ]

    def list_conversations(self, start: int, limit: int, excluded: list[str]) -> list[Message]:
        """Return the latest message of each thread from an index on, latest first.

        Each has its thread's `unread` count and latest `participants`, and the `total` number of
        threads. Mail from and to the `excluded` addresses is left out.
        """
        store = self.home.messages
        conversations = []
        for thread, unread, total in store.list_threads(start, limit, excluded):
            if messages := store.list_latest(thread, _MAX_SCANNED_MESSAGES, excluded):
                people = list(dict.fromkeys(map(self._name_correspondent, messages)))
                fields = {"participants": people, "unread": unread, "total": total}
                conversations.append(self.to_message(messages[0]).with_fields(**fields))
        return conversations

    def _name_correspondent(self, message: StoredMessage) -> str:
        """Return the name to show for the other party of a message."""
        if message.is_local:
            return self._shorten(message.audience)
        name = self._shorten(message.author)
        return self.to_message(message).sender_label if "@" in name or message.agent else name

    def list_replies(self, stored: StoredMessage) -> list[tuple[StoredMessage, Message]]:
        """Return the audience's direct replies to a message, as (stored, display) pairs."""
        return [pair for pair in self._list_responses(stored) if pair[1].kind in REPLY_KINDS]

    def is_settled(self, stored: StoredMessage) -> bool:
        """Return whether a message has a reply after which its recipient owes no other."""
        is_open = may_be_reassigned(self.home.db, stored.id)
        return any(
            reply.kind in (*REPLY_KINDS, _COMPLETION) and not reply.details.get("is_interim")
            for entry, reply in self._list_responses(stored)
            if not (entry.is_match or (is_open and reply.auto and reply.kind == "note"))
        )

    def _list_responses(self, stored: StoredMessage) -> list[tuple[StoredMessage, Message]]:
        thread = self.home.messages.list_thread(stored.thread)
        received = [
            reply
            for reply in thread
            if reply.audience != ALL
            and (reply.author != stored.author or self._is_internal_reply(stored, reply))
        ]
        pairs = zip(received, self.to_messages(received), strict=True)
        return [
            (reply, message)
            for reply, message in pairs
            if message.re == stored.id and self._is_from_audience(stored, reply)
        ]

    def _is_from_audience(self, stored: StoredMessage, reply: StoredMessage) -> bool:
        if stored.is_addressed_to(reply.author):
            return True
        return self._build_classifier().is_from_audience(stored, reply)

    def _build_classifier(self) -> Classifier:
        from peer.home.effective_documents import load_effective_roster
        from peer.trust.policy import Classifier

        roster = load_effective_roster(self.home, self.identity.network, self.identity.cluster)
        address = to_full_address(self.identity.name, self.identity.cluster)
        return Classifier(self.home, address, roster)

    def _is_internal_reply(self, stored: StoredMessage, reply: StoredMessage) -> bool:
        """Return whether a reply comes from this home, but not from the sender of `stored`."""
        if not reply.is_internal:
            return False
        if reply.auto or reply.agent != stored.agent:
            return True  # The home's own knowledge answered the question, or another program did.
        reply_sender_id = get_routing(self.home, reply.id).sender_id
        return reply_sender_id != get_routing(self.home, stored.id).sender_id

    def list_feed(self, author: str | None, max_items: int) -> list[Message]:
        """Return published items, newest first, from one author or from all if `author` is None."""
        address = author and to_full_address(author, self.identity.cluster)
        published = self.to_messages(self.home.messages.list_published(address, max_items))
        return self._exclude_other_squads(published)

    def _exclude_other_squads(self, messages: list[Message]) -> list[Message]:
        """Leave out the published items of squads that this peer is not in (SQUAD-7)."""
        published = [message for message in messages if message.to == ALL]
        required = self.home.nodes.find_squads([message.id for message in published])
        for message in published:  # An item enters the graph only when a tick processes it.
            if "squad" in message.details:
                required.setdefault(message.id, set()).add(message.details["squad"])
        if not required:
            return messages
        from peer.trust.governance.squads import load_own_memberships

        squads = load_own_memberships(self.home, self.identity)
        return [message for message in messages if required.get(message.id, set()).issubset(squads)]

    def to_messages(self, stored_messages: list[StoredMessage]) -> list[Message]:
        """Convert stored messages to their display form."""
        return [self.to_message(stored) for stored in stored_messages]

    def to_message(self, stored: StoredMessage) -> Message:
        """Convert a stored message to its display form."""
        value = canonical.decode(stored.data)
        understood = bool(stored.understood)
        kind = value["kind"]
        body = _select_known_fields(kind, value.get("body")) if understood else {}
        key_trust = self._get_message_trust(stored)
        trust = "own" if stored.is_local or stored.is_internal else key_trust
        is_by_user = not (
            stored.auto or any(map(value.get, ("agent", "from_session", "from_person")))
        )
        actions, omitted_actions = self._read_actions(stored, value.get("actions"), trust)
        return Message(
            id=stored.id,
            sender=self._shorten(stored.author),
            to=RESTRICTED if stored.is_restricted else self._shorten(stored.audience),
            kind=kind,
            text=self._render_text(stored.author, kind, body) if understood else "",
            at=format_timestamp(value["at"]),
            thread=value.get("thread") or stored.thread,
            read=bool(stored.is_local) or stored.read_at is not None,
            auto=bool(stored.auto),
            encrypted=self._is_encrypted(stored),
            trust=trust,
            steward=trust in _TRUSTED_KEY_STATES and stored.author in self._stewards and is_by_user,
            priority=value.get("priority", 2),
            re=value.get("re"),
            understood=understood,
            erased=stored.state == "erased",
            attachments=tuple(map(_describe_attachment, value.get("attachments") or ())),
            details=self._build_extra_fields(stored, body) | self._describe_sessions(stored, value)
            if understood
            else {"body": value.get("body")},
            actions=actions,
            omitted_actions=omitted_actions,
        )

    def _read_actions(
        self, stored: StoredMessage, listing: Row | None, trust: str
    ) -> tuple[tuple[MessageAction, ...], int]:
        """Return the calls that a message reports, and the number left out (CALL-23).

        Only an agent of this cluster can report any, and those of another user's agent are claims.
        """
        if not listing or stored.audience == ALL or trust not in _TRUSTED_KEY_STATES:
            return (), 0
        # The roles are read as text, because importing the roster's types would slow `peer inbox`.
        roles = {member["name"]: member.get("roles", ()) for member in self.list_members()}
        sender = self._shorten(stored.author)
        if not stored.is_local and _find_host(roles, sender) == sender:
            return (), 0
        is_own = not _list_users(roles, sender).isdisjoint(_list_users(roles, self.identity.name))
        claim: Row = {} if is_own else {"claimed_by": sender}
        if not stored.is_local and _find_host(roles, self.identity.name) != self.identity.name:
            claim |= {"arguments": None}  # An agent only hands them on to its owner.
        actions = tuple(
            MessageAction(**({name: call.get(name) for name in _ACTION_FIELDS} | claim))
            for call in listing.get("calls", ())
        )
        return actions, listing.get("omitted", 0)

    def _is_encrypted(self, stored: StoredMessage) -> bool:
        """Return whether a message is encrypted in the shared folder."""
        is_relayed_mail = stored.audience != ALL and any(
            "@" in self._shorten(address) for address in (stored.author, stored.audience)
        )
        return is_relayed_mail or self.home.documents.is_encrypted(self.identity.network)

    def _build_extra_fields(self, stored: StoredMessage, body: Row) -> Row:
        """Return the fields that only some kinds of message have."""
        fields = _extract_optional_fields(body)
        if body.get("asker"):
            fields["asker"] = self._shorten(body["asker"])
        if "@" in self._shorten(stored.author):
            bridges = self.home.nodes.get_bridges([stored.id]).get(stored.id, [])
            fields["via"] = list(map(self._shorten, bridges))
            fields["unverified"] = bool(bridges) and self.is_author_unverified(stored)
        return fields

    def is_author_unverified(self, stored: StoredMessage) -> bool:
        """Return whether the roster of its author's cluster lacks a forwarded item's key."""
        from peer.home.clock import SystemClock
        from peer.home.effective_documents import load_effective_roster
        from peer.trust.governance.remote_members import ForwardedAuthors

        roster = load_effective_roster(self.home, self.identity.network, self.identity.cluster)
        authors = ForwardedAuthors(self.home, roster, SystemClock().wall_ms())
        return authors.is_unverified(stored.id, stored.author)

    def _describe_sessions(self, stored: StoredMessage, head: Row) -> Row:
        """Return a message's session fields, and the local `session` that it is assigned to."""
        fields = {name: head[name] for name in _SESSION_FIELDS if head.get(name)}
        session = "" if stored.is_local else get_routing(self.home, stored.id).session
        return fields | ({"session": session} if session else {})

    def _render_text(self, author: str, kind: str, body: Row) -> str:
        """Return the display text of a body of any kind, with quoted text marked by `>`."""
        if not body:  # It was erased.
            return ""
        if kind != "request":
            return _extract_text(body)
        held_item = body["item"]  # Only its type has been validated.
        held_body = _select_known_fields(str(held_item.get("kind")), held_item.get("body"))
        quoted = _extract_text(held_body) or "(no text)"
        to = self._shorten(body["audience"])
        heading = f"asks for approval to send this {held_item.get('kind', 'item')} to {to}:"
        if body["audience"] == author:  # See `effect_for_audience`.
            heading = f"asks for approval to run this {held_item.get('kind', 'item')}:"
        return "\n> ".join([heading, *quoted.split("\n")])

    def _shorten(self, address: str) -> str:
        return to_short_name(address, self.identity.cluster)

    def list_members(self) -> list[Row]:
        """Return the members in the current roster, from the last tick's cache if possible."""
        digest, _, until = (self.home.state.get(state_keys.ROSTER_CACHE) or "").partition(" ")
        if digest and (not until or self.home.state.get(state_keys.LAST_WALL_MS) < int(until)):
            stored = self.home.documents.get(digest)
            if stored is not None:
                members: list[Row] = canonical.decode(stored.data)["signed"]["members"]
                return members
        from peer.home.effective_documents import load_effective_roster
        from soma_protocol import wire

        roster = load_effective_roster(self.home, self.identity.network, self.identity.cluster)
        return [] if roster is None else wire.dump(roster)["members"]

    def _get_message_trust(self, stored: StoredMessage) -> str:
        """Return the status of the author's key, unless a later signer's is worse (INBOX-4)."""
        trust = self.get_key_trust(stored.author, stored.key)
        if trust in _TRUSTED_KEY_STATES or stored.key is None:
            return trust
        states = []
        for signer in self.home.messages.list_signers(stored.id):
            state = self.get_key_trust(signer.signer, signer.key)
            is_kept = state == "compromised" and self._build_classifier().is_kept(signer)
            states.append("retired" if is_kept else state)
        untrusted = (state for state in states if state not in _TRUSTED_KEY_STATES)
        return next(untrusted, states[0] if states else trust)

    def get_key_trust(self, author: str, key: str | None) -> str:
        """Return the roster's status for a signing key, such as `admitted` or `retired`."""
        if self._key_states is None:
            self._key_states = {}
            for member in self.list_members():
                address = f"{member['name']}@{self.identity.cluster}"
                if _STEWARD in member.get("roles", ()):
                    self._stewards.add(address)
                for entry in member["keys"]:
                    self._key_states[address, entry["key"]] = entry.get("state", "active")
        state = self._key_states.get((author, key or ""), "unknown")
        return {"active": "admitted", "spare": "retired"}.get(state, state)


def _find_host(roles: Row, name: str) -> str:
    """Return the machine of an agent, or else the name itself, given each member's roles."""
    hosts = (role[len("agent/") :] for role in roles.get(name, ()) if role.startswith("agent/"))
    return next(hosts, name)


def _list_users(roles: Row, name: str) -> set[str]:
    """Return the machine of a member, and the first machine of each user to whom that belongs."""
    host = _find_host(roles, name)
    squads = (role[len("squad/") :] for role in roles.get(host, ()) if role.startswith("squad/"))
    return {host, *(squad for squad in squads if "owner" in roles.get(squad, ()))}


def _select_known_fields(kind: str, body: object) -> Row:
    """Return the fields of a body that its kind defines. Any others were never validated."""
    if not isinstance(body, dict):
        return {}
    names = _COMMON_KIND_FIELDS.get(kind)
    if names is None:
        from peer.home.item_kinds import find_body_type

        body_type = find_body_type(kind)
        names = field_names(body_type) if body_type else ()
    return {name: body[name] for name in names if name in body}


def _extract_text(body: Row) -> str:
    if "value" in body:
        setting = f"{body.get('key')} = {body['value']}"
        if "yes" in body:
            return f"{'yes' if body['yes'] else 'no'} to {setting}"
        return "\n".join(filter(None, (setting, str(body.get("reason") or ""))))
    return str(body.get("text") or body.get("reason") or "")


def _describe_attachment(attachment: Row) -> Row:
    from soma_protocol.file_encryption import decrypted_parts_size

    size = decrypted_parts_size(attachment["size"])
    return {"name": attachment.get("name", ""), "size": size, "sha256": attachment["sha256"]}


def _extract_optional_fields(body: Row) -> Row:
    """Return a body's optional fields, such as topics, severity and confidence (0 to 1)."""
    fields = {name: body[name] for name in _OPTIONAL_BODY_FIELDS if body.get(name)}
    if "resolved" in body:
        fields |= {
            "resolved": body["resolved"],
            "report_count": body.get("report_count", 1),
        }
    if "until" in body:
        fields |= {"audience": body["audience"], "until": format_timestamp(body["until"])}
    if "confidence" in body:
        fields["confidence"] = body["confidence"] / 1000
    if "items" in body:
        from soma_protocol.messages import id_of_hash

        fields["erases"] = [id_of_hash(digest) for digest in body["items"]]
    return fields
