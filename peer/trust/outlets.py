"""Keep the private data of an owner's agents from an agent that has an outlet (CAUSE-22).

Data can pass through any teammate, so one approval of the kind `outlet` covers the text of all of
the owner's other agents, with or without a sandbox. It covers the outlets that the recipient had
then, and the connections and folders that the others had. The recipient's home keeps a copy of it.

The agents of this home are read directly. Those of the owner's other machines announce their
private data in their heartbeats. An item can overtake a heartbeat, so it has a digest of that list.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import cached_property
from typing import NamedTuple

from peer.home.agent_facts import Guard, Right, is_agent_home
from peer.home.storage import Home, open_home_in, state_keys
from peer.home.storage.paths import read_identity
from peer.home.text import Row, one_line
from peer.trust.governance.home_peers import find_home_peers
from soma_protocol import canonical
from soma_protocol.errors import HomeError, NotFoundError, UsageError
from soma_protocol.governance.documents import Member, Roster

OUTLET_KIND = "outlet"
RightLoader = Callable[[Home, Guard], list[Right]]
_DIGEST_CHARS = 16
_ANNOUNCED_CHARS = 100
UNANNOUNCED = {"": "connections or folders that it has yet to announce"}


class Decision(NamedTuple):
    """The fields of the owner's approval or denial of a sender or an outlet, as in `Approval`."""

    id: str
    state: str
    reason: str
    details: Row


def load_decisions(home: Home, kind: str) -> list[Decision]:
    """Return the decisions of a kind of approval that an agent's home has."""
    # `peer.trust.approvals` depends on the policy, so its store cannot be imported here.
    rows = home.db.read("SELECT id, state, reason, details FROM approval WHERE kind = ?", kind)
    return [Decision(id, state, reason, json.loads(data)) for id, state, reason, data in rows]


def _hash_texts(texts: Iterable[str]) -> str:
    data = " ".join(sorted(texts)).encode(errors="replace")
    return hashlib.sha256(data).hexdigest()[:_DIGEST_CHARS]


_INPUT_ONLY = _hash_texts(())  # The digest of an author without private data of its own.


def index_private_data(rights: Iterable[Right]) -> dict[str, Right]:
    """Return an agent's private data by an ID that changes with its name and its address."""
    return {_hash_texts([right.describe()]): right for right in rights}


def announce_private_data(home: Home, rights: Iterable[Right]) -> tuple[str, ...] | None:
    """Return `AgentStatus.private_data` for some rights. It is public, and omits addresses.

    An agent that has only had private input announces an empty list (CAUSE-23).
    """
    entries = tuple(
        f"{id} {one_line(right._replace(address='').describe(), _ANNOUNCED_CHARS)}"
        for id, right in index_private_data(rights).items()
    )
    return entries if entries or home.state.has(state_keys.HAS_PRIVATE_INPUT) else None


def hash_private_data(home: Home, rights: Iterable[Right]) -> str | None:
    """Return the `ItemHead.private_data` of an author whose private data are some rights.

    An agent that has only had private input signs the digest of an empty list (READER-6).
    """
    ids = index_private_data(rights)
    return _hash_texts(ids) if ids or home.state.has(state_keys.HAS_PRIVATE_INPUT) else None


def select_marks(fields: Row, author: str) -> Row:
    """Return an item's fields, or its `source` if it passes on a reply of this full address."""
    source = fields["body"].get("source") if fields.get("kind") == "note" else None
    return source if isinstance(source, dict) and source.get("author") == author else fields


class OutletFilter:
    """The filter for the text that an agent's outlets keep from it, built by `SenderFilter`.

    Attributes:
        outlets: A noun phrase for each outlet of the agent.
    """

    def __init__(
        self,
        home: Home,
        address: str,
        roster: Roster | None,
        load_rights: RightLoader,
        is_teammate: Callable[[str], bool],
    ) -> None:
        self._home = home
        self._name, _, self._cluster = address.partition("@")
        self._roster = roster
        self._load_rights = load_rights
        self.is_teammate = is_teammate
        self.outlets = [right.describe() for right in load_rights(home, Guard.OUTLET)]

    def withholds(self, *authors: str, item_id: str | None = None) -> bool:
        """Return whether some authors' text must wait for the approval of the outlets.

        Args:
            *authors: Short names or full addresses.
            item_id: The first author's item that has the text, if any.
        """
        if not self.outlets:
            return False
        fields = select_marks(self._load_item(item_id), authors[0]) if item_id and authors else {}
        if not (any(map(self.is_teammate, authors)) or self._quotes_teammate(fields)):
            return False
        if not item_id and any(each is not None for each in self._holdings.values()):
            fields = {"private_data": _INPUT_ONLY}  # A title or an offer has no mark of its own.
        return self._awaits_approval(fields) or self._precedes_heartbeat(fields)

    def awaits_approval(self, author: str, item_id: str) -> bool:
        """Return whether an item that `withholds` keeps back needs more than a heartbeat."""
        return self._awaits_approval(select_marks(self._load_item(item_id), author))

    def _awaits_approval(self, fields: Row) -> bool:
        # An item may quote a lost connection. Mere input may instead be this agent's own data.
        digest = fields.get("private_data")
        is_own_data = digest == _INPUT_ONLY and self._load_rights(self._home, Guard.PRIVATE_DATA)
        return self.needs_approval or bool(digest and not (is_own_data or self._is_approved))

    @cached_property
    def teammates(self) -> list[Member]:
        """The owner's other agents, on all machines."""
        members = self._roster.members if self._roster else ()
        return [member for member in members if self.is_teammate(member.name)]

    @cached_property
    def needs_approval(self) -> bool:
        """Whether the teammates have private data for which the outlets are not approved."""
        return bool(self.outlets and self.private_data) and not self._is_approved

    @cached_property
    def _is_approved(self) -> bool:
        decision = self.find_decision()
        return decision is not None and decision.state == "approved"

    @cached_property
    def private_data(self) -> dict[str, dict[str, str]]:
        """A phrase for each connection and folder, by the teammate's name and then by its ID."""
        return {name: phrases for name, phrases in self._holdings.items() if phrases}

    @cached_property
    def _holdings(self) -> dict[str, dict[str, str] | None]:
        return {member.name: self._find_private_data(member) for member in self.teammates}

    def describe_scope(self) -> Row:
        """Return the `details` that say what a decision about the outlets covers."""
        return {
            "agent": self._name,
            "outlets": self.outlets,
            "private_data": self.private_data,
            "reuse_counts": self._reuse_counts,
        }

    @cached_property
    def _reuse_counts(self) -> dict[str, int]:
        """The number that tells each teammate with private data from other holders of its name."""
        holders = (member for member in self.teammates if member.name in self.private_data)
        return {member.name: member.reuse_count for member in holders}

    def find_decision(self) -> Decision | None:
        """Return the owner's denial, or the approval unless the outlets or the data have grown."""
        for decision in load_decisions(self._home, OUTLET_KIND) if self.outlets else ():
            approved = decision.details["private_data"]
            counts = self._reuse_counts | decision.details.get("reuse_counts", {})
            is_covered = {*decision.details["outlets"]}.issuperset(self.outlets) and all(
                ids.keys() <= approved.get(name, {}).keys()
                and counts[name] == self._reuse_counts[name]
                for name, ids in self.private_data.items()
            )
            if is_covered or decision.state == "denied":
                return decision
        return None

    def _find_private_data(self, member: Member) -> dict[str, str] | None:
        """Return a teammate's phrases by ID, or None if it has not even had private input."""
        if folder := self._home_peers.get(member.name):
            with suppress(HomeError), closing(open_home_in(folder)) as home:
                # The agent may have moved away from this directory.
                is_current = member.get_key_state(read_identity(folder).key) == "active"
                if is_current and is_agent_home(home):
                    rights = index_private_data(self._load_rights(home, Guard.PRIVATE_DATA))
                    phrases = {id: right.describe() for id, right in rights.items()}
                    has_input = phrases or home.state.has(state_keys.HAS_PRIVATE_INPUT)
                    return phrases if has_input else None
        neighbour = self._home.neighbours.all().get(member.name)
        if neighbour is None or not neighbour.agent:
            return UNANNOUNCED
        if (entries := json.loads(neighbour.agent).get("private_data")) is None:
            return None
        return {id: phrase for id, _, phrase in (entry.partition(" ") for entry in entries)}

    @cached_property
    def _home_peers(self) -> dict[str, str]:
        return find_home_peers(self._home)

    def _load_item(self, item_id: str) -> Row:
        if node := self._home.nodes.get(item_id):
            return dict(canonical.decode(node.data))
        with suppress(NotFoundError, UsageError):
            if (message := self._home.messages.get(item_id)).has_content:
                return dict(canonical.decode(message.data))
        return {}

    def _quotes_teammate(self, fields: Row) -> bool:
        """Return whether an item is an automatic answer that may repeat a teammate's insight."""
        is_quotation = fields.get("auto") and fields["kind"] == "answer"
        if not (is_quotation and fields["author"].endswith(f"@{self._cluster}")):
            return False
        nodes = map(self._home.nodes.get, fields["body"].get("insights") or ())
        return any(node is None or self.is_teammate(node.author) for node in nodes)

    def _precedes_heartbeat(self, fields: Row) -> bool:
        """Return whether an item's author had private data that is not announced here yet."""
        if (digest := fields.get("private_data")) in (None, _INPUT_ONLY):
            return False
        name = fields["author"].removesuffix(f"@{self._cluster}")
        if digest == _hash_texts(self.private_data.get(name, {})):
            return False
        neighbour = self._home.neighbours.all().get(name)
        return neighbour is None or neighbour.at <= fields["at"]
