"""Decide what the text of each party may cause, by one table.

A decision has three steps:

1. `Classifier.classify` maps an author to a `Party`, from the roster and the mute list.
2. The parties of some content are the union of the parties of everyone who influenced it: a
   message's author, asker and sources, an insight's author and contributors, a task's submitter,
   workers and forge, and a problem's author.
3. `decide` looks up the `Action` in `TABLE`, and returns the strictest verdict of those parties.

Content stores its authors and not their parties. It is classified whenever it is read, so muting a
peer, revoking a key or leaving a squad also applies to everything that has already arrived.

Nothing removes a party, except that a person accepts the exact content. That settles the verdict
`ASK`, and never `DENY`. `ALLOW` is an upper bound: charters, settings and limits can still refuse.
The policy fails closed: an action without a row is denied, and so is content without a party.

An agent hears another agent only if its own rights also permit that. `RIGHT_GUARDS` is the table of
those rights, and `peer.trust.senders` applies it.

Some modules supply a party that the roster alone does not give, such as an account on a forge, and
then use the same table.

The user may read everything, so a terminal and the dashboard are not exits. Hooks and ticks import
this module, so it must stay light.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from enum import Enum, IntEnum
from functools import cached_property
from typing import TYPE_CHECKING, Final, Literal, Protocol

from peer.home.agent_facts import (
    PERSON_BINDING,
    Guard,
    Right,
    RightKind,
    format_member_holder,
    is_agent_home,
    list_named_people,
    list_rights,
    load_bindings,
)
from peer.home.caller import TURN_PROGRAM
from peer.home.effective_documents import find_kept_until
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.mail.messages import INTERNAL, SOURCE_MARK
from peer.home.storage.paths import read_identity
from peer.trust.governance.authorization import get_authorization, get_policy_for
from peer.trust.governance.home_peers import find_home_peers
from peer.trust.governance.muting import list_muted
from soma_protocol import canonical
from soma_protocol.errors import HomeError, NotFoundError, UsageError
from soma_protocol.governance.documents import VALID_STATES, Member, Roster
from soma_protocol.governance.pools import derive_worker_prefix
from soma_protocol.names import get_worker_pool
from soma_protocol.remote_text import RemoteText

if TYPE_CHECKING:
    from peer.home.storage.mail.messages import Signer, StoredMessage
    from peer.home.storage.nodes import KnowledgeNode
    from peer.home.text import Row
    from peer.trust.senders import SenderFilter

WITHHELD_TEXT = "(from an untrusted peer; only the user can read it)"
CURRENT_KEY: Final = "current"  # Stands for an author's key if the content has no signature.


class Party(Enum):
    """The relation of an author or a reader to the local peer. The order is that of `TABLE`."""

    OWNER = "owner"  # The user of this peer, or of the peer that hosts this agent.
    OWN_MACHINE = "own machine"  # Another peer of that user: in this home or on another machine.
    OWN_AGENT = "own agent"  # An agent, a session or a task of that user.
    TEAMMATE = "teammate"  # A member that shares a squad with this machine, or its agent.
    POOL_WORKER = "pool worker"  # A present or former worker of a pool of such a squad.
    PERSON = "named person"  # For an agent: a guest or an invited person in its `people`.
    GUEST = "guest"  # Any other member, even a steward.
    LINKED = "linked cluster"  # A peer of another cluster.
    NON_MEMBER = "non-member"  # A name in this cluster without an active key, as after a removal.
    FORGE = "forge"  # An account that may write to a watched repository, or that the user listed.
    STRANGER = "stranger"  # Any other account on a forge.
    UNKNOWN = "unknown"  # A muted peer, or a key that is compromised, unlisted or missing.


OWNERS: Final = (Party.OWNER, Party.OWN_MACHINE)  # The peers through which the user writes.
OWN_PEERS: Final = (*OWNERS, Party.OWN_AGENT)
OUTSIDERS: Final = (Party.LINKED, Party.NON_MEMBER, Party.UNKNOWN)


class Exit(Enum):
    """A way in which content takes effect outside the home."""

    MODEL = "text to a model"
    PUBLICATION = "publication"
    PROCESS = "start of a process"
    FILES = "writing the user's files"


class Action(Enum):
    """An effect of content. For those named `RECEIVE`, the party is the reader instead.

    Attributes:
        exit: The exit at which it is enforced.
        description: Its row's title in the specification.
    """

    SHOW_TEXT = Exit.MODEL, "show its messages, questions, status and problems"
    SHOW_REPLY = Exit.MODEL, "show its first reply to an agent that asked it by name"
    SHOW_TASK = Exit.MODEL, "show a task or a result that it influenced"
    SHOW_INSIGHT = Exit.MODEL, "put its insight in a prompt"
    SHOW_REPUTABLE_INSIGHT = Exit.MODEL, "put its insight in a turn, if its reputation suffices"
    DECLARE_RULE = Exit.MODEL, "present its insight as a convention"
    COUNT_OPINION = Exit.MODEL, "count its ratings, corrections and the team's votes"
    USE_PRIVATE_FILES = Exit.MODEL, "give its task the user's ignored files and instructions"
    PUBLISH_LESSON = Exit.PUBLICATION, "publish the lesson of its task"
    PUBLISH_RATING = Exit.PUBLICATION, "publish the ratings of its task's agent"
    ACT_AS_PEER = Exit.PUBLICATION, "let its task send messages and add tasks as this peer"
    FORWARD = Exit.PUBLICATION, "forward its items across a link"
    RECEIVE_PROGRESS = Exit.PUBLICATION, "tell it which session read its message"
    RECEIVE_LOCAL = Exit.PUBLICATION, "give it items that must stay in the cluster"
    RECEIVE_LESSON = Exit.PUBLICATION, "give it lessons and imported notes"
    RECEIVE_CONVERSATION = Exit.PUBLICATION, "send it a session's conversation"
    WAKE = Exit.PROCESS, "start a turn or wake a session"
    WAKE_RESTRICTED = Exit.PROCESS, "start a turn that can only answer, within `answer_linked`"
    RUN_BUILTIN = Exit.PROCESS, "run a built-in or registered method"
    RUN_TASK = Exit.PROCESS, "run the agent, setup and checks of its task in the sandbox"
    RUN_SHELL = Exit.PROCESS, "run a shell task"
    RUN_UNCONFINED = Exit.PROCESS, "run its task outside the sandbox"
    USE_LOGIN = Exit.PROCESS, "run its task on an engine whose login it could read"
    MERGE = Exit.FILES, "merge or push its checked result"
    EXPORT_INSIGHT = Exit.FILES, "export its insight to a file"

    def __init__(self, exit_: Exit, description: str) -> None:
        self.exit = exit_
        self.description = description


class Verdict(IntEnum):
    """The outcome of a decision. A greater one is stricter."""

    ALLOW = 0
    ASK = 1  # A person has to agree first.
    DENY = 2


# The columns are the parties, in the order of `Party`. A dash denies.
_GRID = """
                             own   own   team  pool   named               non-         forge
                       owner peer  agent mate  worker person guest linked member forge other unknown
SHOW_TEXT              allow allow allow allow -      allow  -     -      -      -     -     -
SHOW_REPLY             allow allow allow allow -      allow  allow allow  -      -     -     -
SHOW_TASK              allow allow allow allow allow  ask    ask   ask    ask    allow ask   -
SHOW_INSIGHT           allow allow allow allow ask    ask    ask   ask    ask    -     -     -
SHOW_REPUTABLE_INSIGHT -     -     -     -     -      -      -     allow  -      -     -     -
DECLARE_RULE           allow allow ask   ask   ask    ask    ask   ask    ask    -     -     -
COUNT_OPINION          allow allow allow allow -      -      -     -      -      -     -     -
USE_PRIVATE_FILES      allow ask   allow ask   ask    ask    ask   ask    ask    -     -     ask

PUBLISH_LESSON         allow allow allow allow ask    allow  allow allow  ask    ask   ask   -
PUBLISH_RATING         allow allow allow allow -      -      -     -      -      allow -     -
ACT_AS_PEER            allow ask   allow ask   -      -      -     -      -      -     -     -
FORWARD                allow allow allow allow allow  allow  allow allow  allow  -     -     -
RECEIVE_PROGRESS       allow allow allow allow -      -      -     -      -      -     -     -
RECEIVE_LOCAL          allow allow allow allow allow  allow  allow -      -      -     -     -
RECEIVE_LESSON         allow allow allow ask   ask    ask    ask   -      -      -     -     -
RECEIVE_CONVERSATION   allow allow -     allow allow  -      -     -      -      -     -     -

WAKE                   allow allow allow allow -      allow  -     -      -      -     -     -
WAKE_RESTRICTED        -     -     -     -     -      -      -     allow  -      -     -     -
RUN_BUILTIN            allow allow allow allow allow  allow  allow ask    ask    -     -     -
RUN_TASK               allow allow allow allow allow  ask    ask   ask    ask    allow ask   -
RUN_SHELL              allow ask   ask   ask   ask    ask    ask   ask    ask    -     -     -
RUN_UNCONFINED         allow ask   -     ask   ask    ask    ask   ask    ask    -     -     ask
USE_LOGIN              allow ask   allow ask   ask    ask    ask   ask    ask    ask   ask   ask

MERGE                  allow allow allow allow allow  allow  allow allow  ask    allow ask   ask
EXPORT_INSIGHT         allow allow allow allow ask    ask    ask   -      ask    -     -     -
"""
_VERDICTS = {"allow": Verdict.ALLOW, "ask": Verdict.ASK, "-": Verdict.DENY}
TABLE: Final = {
    Action[name]: {party: _VERDICTS[cell] for party, cell in zip(Party, cells, strict=True)}
    for name, *cells in map(str.split, filter(None, _GRID.splitlines()[3:]))
}
_GUARDED_ACTIONS: Final = (Action.SHOW_TEXT, Action.SHOW_REPLY, Action.WAKE)

# Without `OWN_SENDER`, each change that an agent can make is either held or bounded.
RIGHT_GUARDS: Final = {
    RightKind.NO_SANDBOX: Guard.OTHER_SENDER | Guard.OWN_SENDER,
    RightKind.REPOSITORY: Guard.OTHER_SENDER | Guard.OWN_SENDER | Guard.PRIVATE_DATA,
    RightKind.WRITABLE_FOLDER: Guard.OTHER_SENDER | Guard.OWN_SENDER | Guard.PRIVATE_DATA,
    RightKind.UNBOUNDED_RULE: Guard.OTHER_SENDER | Guard.OWN_SENDER,
    RightKind.BOUNDED_RULE: Guard.OTHER_SENDER,
    RightKind.WEB: Guard.OTHER_SENDER | Guard.OUTLET,
    RightKind.HOST: Guard.OTHER_SENDER | Guard.OUTLET,
    RightKind.PORT: Guard.OTHER_SENDER | Guard.OUTLET,
    RightKind.REGISTRY: Guard.OTHER_SENDER | Guard.OUTLET,
    RightKind.EXPORT: Guard.OUTLET,
    RightKind.MAIL: Guard.OTHER_SENDER | Guard.OUTLET,
    RightKind.CONNECTION: Guard.OTHER_SENDER | Guard.PRIVATE_DATA,
    RightKind.FOLDER: Guard.OTHER_SENDER | Guard.PRIVATE_DATA,
    RightKind.WATCHED_FOLDER: Guard.PRIVATE_DATA,
}


def select_rights(rights: Iterable[Right], guard: Guard) -> list[Right]:
    """Return those of an agent's rights that call for an approval."""
    return [right for right in rights if guard in RIGHT_GUARDS[right.kind]]


def load_rights(home: Home, guard: Guard) -> list[Right]:
    """Return the `select_rights` of the peer with a database, or none if it is not an agent."""
    return select_rights(list_rights(home), guard) if is_agent_home(home) else []


def decide(action: Action, parties: Iterable[Party]) -> Verdict:
    """Return the strictest verdict on an action of the parties that influenced some content."""
    row = TABLE.get(action, {})
    return max((row.get(party, Verdict.DENY) for party in parties), default=Verdict.DENY)


def is_allowed(action: Action, parties: Iterable[Party], *, is_accepted: bool = False) -> bool:
    """Return whether content may cause an action.

    Args:
        action: The action.
        parties: The parties that influenced the content.
        is_accepted: Whether a person has agreed to it, which settles the verdict `ASK`.
    """
    return decide(action, parties) <= (Verdict.ASK if is_accepted else Verdict.ALLOW)


class Classifier:
    """Classifies authors by one state of the roster and the mute list. Do not keep it for long."""

    def __init__(self, home: Home, address: str, roster: Roster | None) -> None:
        """Prepare to classify.

        Args:
            home: The home, which stores the muted peers.
            address: The full address of the home's peer.
            roster: The effective roster of its cluster. Without one, no other member is known.
        """
        self.roster = roster
        self._home = home
        self._name, _, self._cluster = address.partition("@")
        self._relations: dict[str, Party] = {}

    def classify(self, author: str, key: str | None = CURRENT_KEY) -> Party:
        """Return the party of an author or a reader (SESS-6).

        Args:
            author: A short name, a full address, an invited person's name, or "" for this peer.
            key: The key that signed the content, or None if its author is unverified.
        """
        name, _, cluster = (author or self._name).partition("@")
        cluster = cluster or self._cluster
        is_local_peer = (name, cluster) == (self._name, self._cluster)
        is_muted = not is_local_peer and bool(self._muted & {f"{name}@{cluster}", f"@{cluster}"})
        if key is None or is_muted:
            return Party.UNKNOWN
        if cluster != self._cluster:
            return Party.LINKED
        member = self._find_member(name)
        if key != CURRENT_KEY and not (member and member.get_key_state(key) in VALID_STATES):
            return Party.UNKNOWN
        if is_local_peer and key == CURRENT_KEY:
            return Party.OWN_AGENT if member and member.host else Party.OWNER
        party = self.get_relation(name)
        is_invited = member is None and "@" not in author
        is_guest = party is Party.GUEST and member is not None and not (member.host or member.pool)
        if is_guest and any(map(self._names_member, [name, *self.list_users(name)])):
            return Party.PERSON
        return Party.PERSON if is_invited and name in self._people else party

    def _names_member(self, name: str) -> bool:
        """Return whether `people` has a member's name, and means that member (PEOPLE-10)."""
        member = self._find_member(name)
        if member is None or name not in self._people:
            return False
        holder = format_member_holder(member.reuse_count)
        return load_bindings(self._home).get(PERSON_BINDING + name, holder) == holder

    def classify_sender(self, message: ReceivedMessage, action: Action) -> Party:
        """Return the party of a message's signer, or of the invited person for whom it signed."""
        signer = ("", CURRENT_KEY) if message.state == INTERNAL else (message.author, message.key)
        party = self.classify(*signer)
        if party in OUTSIDERS and action in (Action.SHOW_TEXT, Action.WAKE):
            party = self.classify_received(message.id)
        if not message.from_person:
            return party
        is_named = party in OWNERS and message.from_person in self._people
        return Party.PERSON if is_named else Party.UNKNOWN

    def classify_for(self, author: str, owner: str) -> Party:
        """Return a peer's party for the user of `owner`, for whom the local peer may only work."""
        party = self.classify(author)
        # A machine that belongs to several users regards the machines of all of them as its own.
        has_one_user = len(self.list_users(self._name)) == 1
        if party in OUTSIDERS or (has_one_user and self.classify(owner) in OWN_PEERS):
            return party
        if get_worker_pool(author) or {*self.list_users(author)}.isdisjoint(self.list_users(owner)):
            return Party.GUEST
        return Party.OWN_AGENT if self.is_agent(author) else Party.OWN_MACHINE

    def list_users(self, author: str) -> list[str]:
        """Return the users to whom a peer belongs, each by the name of their first machine."""
        member = self._find_member(author)
        name = (member and member.host) or author.removesuffix(f"@{self._cluster}")
        machine = self._find_member(name)
        squads = machine.squads if machine and machine.active else ()
        return [squad for squad in squads if self.roster and self.roster.is_owner(squad)] or [name]

    def is_from_audience(self, message: StoredMessage, reply: StoredMessage) -> bool:
        """Return whether a reply's author may answer a message (HOSTED-17).

        A user, in person, can do so from any of their machines. So can an invited person, and only
        they can answer a message that is meant for them.
        """
        if message.to_person or reply.from_person:
            is_named = self.classify_sender(reply, Action.WAKE) is Party.PERSON
            return is_named and message.to_person == reply.from_person
        if message.is_addressed_to(reply.author):
            return True
        if not (self.roster and message.is_local) or reply.is_local or reply.auto or reply.agent:
            return False
        party = self.classify(reply.author, reply.key)
        if self.is_agent(self._name) and party in OWNERS and self.is_owner(message.audience):
            return True
        names = [
            each.removesuffix(f"@{self._cluster}") for each in (message.audience, reply.author)
        ]
        is_machine = not any(map(self.is_agent, names))
        return is_machine and party not in OUTSIDERS and self.roster.have_same_user(*names)

    def is_kept(self, signer: Signer) -> bool:
        """Return whether the revocation of a user's own peer has spared some content (INBOX-5)."""
        member, local_machine = self._find_member(signer.signer), self._local_machine
        if not (self.roster and member and local_machine) or signer.signer in self._muted:
            return False
        # The guards between agents apply only to a present teammate.
        if member.host and self._is_agent_home and not member.active:
            return False
        hosts = [each.host or member.host for each in member.keys if each.key == signer.key]
        kept_until = find_kept_until(self._home, self.roster.network, signer.key, signer.signer)
        return (
            bool(hosts)
            and self.roster.have_same_user(local_machine.name, hosts[0] or member.name)
            and signer.received_at < kept_until
        )

    def classify_received(self, item_id: str) -> Party:
        """Return the party of a stored item for reading it, which a revocation may have kept.

        Each machine that has passed it on must be the user's own (INBOX-4).
        """

        def classify_signer(signer: Signer) -> Party:
            party = self.classify(signer.signer, signer.key)
            if party in OUTSIDERS and self.is_kept(signer):
                return Party.OWN_AGENT if self.is_agent(signer.signer) else Party.OWN_MACHINE
            return party

        parties = [*map(classify_signer, self._home.messages.list_signers(item_id))]
        return parties[0] if parties and {*parties[1:]} <= {*OWNERS} else Party.UNKNOWN

    def list_own_machines(self) -> list[str]:
        """Return the short names of the other machines that the roster gives to the local user."""
        user = self.list_users(self._name)[0]
        if self.roster is None or self.is_agent(self._name) or not self.roster.is_owner(user):
            return []
        names = [member.name for member in self.roster.members if user in member.squads]
        is_listed = self._name in names
        return [name for name in names if is_listed and self.classify(name) is Party.OWN_MACHINE]

    def list_machines_of(self, person: str) -> list[str]:
        """Return the short names of the machines of another user, given by any one's name."""
        return [
            member.name
            for member in (self.roster.members if self.roster else ())
            if person in (member.name, *self.list_users(member.name))
            if self.is_other_users_machine(member.name)
        ]

    def is_other_users_machine(self, name: str) -> bool:
        """Return whether a name is an active, unmuted member through which another user writes."""
        is_other = self.classify(name) in (Party.TEAMMATE, Party.PERSON, Party.GUEST)
        member = self._find_member(name)
        return is_other and member is not None and not (member.host or member.pool)

    def is_guest(self, name: str) -> bool:
        """Return whether the roster makes a member a guest, even if it is muted."""
        return self.get_relation(name) is Party.GUEST

    def list_copy_holders(self) -> list[Member]:
        """Return the other machines that have exactly the users of the local one (COPY-1).

        A machine that is shared with a colleague would show a private agent's memory to them.
        """
        member = self._find_member(self._name)
        machine = self.roster.find_machine(member) if self.roster and member else None
        if self.roster is None or machine is None or not machine.squads:
            return []
        users = {*self.list_users(machine.name)}
        return [
            other
            for other in self.roster.members
            if other.name != machine.name and other.active and not other.pool
            if self.roster.have_same_user(machine.name, other.name)
            if {*self.list_users(other.name)} == users
        ]

    def get_relation(self, name: str) -> Party:
        """Return the party of a name in this cluster by the roster alone, even if it is muted."""
        if name not in self._relations:
            member = self._find_member(name)
            party = self._relate_member(member) if member else self._relate_former_worker(name)
            self._relations[name] = party
        return self._relations[name]

    def allows(self, action: Action, *authors: str, item_id: str | None = None) -> bool:
        """Return whether the content of some authors may cause an action, without asking anyone.

        Args:
            action: The action.
            *authors: Short names, full addresses, or "" for the local peer.
            item_id: The first author's item that has the content, if any. Its key must still be
                valid, because a thief or an earlier holder of the name may have signed it.
        """
        parties = [*map(self.classify, authors)]
        if item_id and (member := self._find_member(authors[0])):
            key = self._home.nodes.get_signing_keys([item_id]).get(item_id)
            if not self.is_valid_signer(f"{member.name}@{self._cluster}", key):
                if action is Action.SHOW_TEXT:
                    parties[0] = self.classify_received(item_id)
                else:
                    parties.append(Party.UNKNOWN)
        if item_id and action in _GUARDED_ACTIONS and not self.accepts(*authors, item_id=item_id):
            return False
        return is_allowed(action, parties)

    def accepts(self, *authors: str, item_id: str | None = None) -> bool:
        """Return False if the local peer is an agent that may not get these agents' text yet.

        `allows` includes this check if it is given an item. See `peer.trust.senders`.

        Args:
            *authors: Short names or full addresses.
            item_id: The first author's item that has the text, if any.
        """
        if not (authors and self._is_agent_home):
            return True
        accepts = self.senders.accepts
        return accepts(authors[0], item_id) and all(map(accepts, authors[1:]))

    def is_kept_from_outlet(self, *authors: str, item_id: str | None = None) -> bool:
        """Return whether `accepts` refuses some text for want of the approval of an outlet."""
        return self._is_agent_home and self.senders.outlet.withholds(*authors, item_id=item_id)

    @cached_property
    def senders(self) -> SenderFilter:
        """The filter of the local peer, which must be an agent."""
        from peer.trust.senders import SenderFilter

        address = f"{self._name}@{self._cluster}"
        return SenderFilter(self._home, address, self.roster, load_rights, self._is_teammate)

    @cached_property
    def _is_agent_home(self) -> bool:
        return is_agent_home(self._home)

    def _is_teammate(self, author: str) -> bool:
        """Return whether an author is another agent of the same owner, even a muted one."""
        name = author.removesuffix(f"@{self._cluster}")
        is_other_agent = name != self._name and self.is_agent(name)
        return is_other_agent and self.get_relation(name) is Party.OWN_AGENT

    def allows_signer(self, action: Action, author: str, key: str | None) -> bool:
        """Return the same as `allows`, for the content that one author has signed with a key."""
        return is_allowed(action, [self.classify(author, key)])

    def list_allowed(self, action: Action) -> list[str]:
        """Return the full addresses of the other members that `allows` accepts, in order."""
        return [
            f"{member.name}@{self._cluster}"
            for member in (self.roster.members if self.roster else ())
            if member.name != self._name and self.allows(action, member.name)
        ]

    def has_same_user(self, author: str) -> bool:
        """Return whether an author is the local user, or one of their machines or agents."""
        return self.classify(author) in OWN_PEERS

    def belongs_to_user_of(self, name: str, other: str) -> bool:
        """Return whether each user of a peer is also a user of another peer."""
        return {*self.list_users(name)} <= {*self.list_users(other)}

    def classify_source(self, source: Row) -> Party:
        """Return the party of the reply that a note passes on, as `classify_sender` would."""
        party = self.classify(source["author"], source["key"])
        if not (person := source.get("from_person")):
            return party
        return Party.PERSON if party in OWNERS and person in self._people else Party.UNKNOWN

    def is_agent(self, author: str) -> bool:
        """Return whether an author is a hosted agent of this cluster, with any owner."""
        member = self._find_member(author)
        return bool(member and member.host)

    def is_owner(self, name: str) -> bool:
        """Return whether a peer is one through which the local user reads and writes."""
        return self.classify(name) in OWNERS

    def is_named_person(self, name: str) -> bool:
        """Return whether the local agent hears a name only because its `people` lists it."""
        return self.classify(name) is Party.PERSON

    def is_owners_agent(self, name: str) -> bool:
        """Return whether a peer is an agent of the local user, and of no other (CALL-21)."""
        has_no_other_user = {*self.list_users(name)} <= {*self.list_users(self._name)}
        return self.classify(name) is Party.OWN_AGENT and has_no_other_user

    def is_valid_signer(self, author: str, key: str | None) -> bool:
        """Return whether an item that may be years old can be attributed to a member.

        Args:
            author: The author's full address.
            key: The key that signed the item. None if the home no longer knows it; then none of the
                author's keys may be compromised.
        """
        member = self._find_member(author)
        is_local_peer = author == f"{self._name}@{self._cluster}"
        if is_local_peer or member is None:
            return is_local_peer
        if key is not None:
            return member.get_key_state(key) in VALID_STATES
        return not any(entry.state == "compromised" for entry in member.keys)

    def _relate_member(self, member: Member) -> Party:
        if self.roster is None or not member.active:
            return Party.NON_MEMBER
        local_machine, machine = self._local_machine, self.roster.find_machine(member)
        if member.name == self._name or (local_machine and member.name == local_machine.name):
            return Party.OWN_AGENT if member.host else Party.OWNER
        if machine is None or local_machine is None:
            return Party.GUEST
        shares_squad = share_squad(local_machine, machine)
        if member.pool:
            return Party.POOL_WORKER if shares_squad else Party.GUEST
        if self.roster.have_same_user(local_machine.name, machine.name) or self._is_in_home(member):
            return Party.OWN_AGENT if member.host else Party.OWN_MACHINE
        return Party.TEAMMATE if shares_squad else Party.GUEST

    def _relate_former_worker(self, name: str) -> Party:
        """Return the party of an unlisted name. A worker counts until its pool is cancelled."""
        pool = self.roster.get_pool(get_worker_pool(name)) if self.roster else None
        if pool is None or not name.startswith(derive_worker_prefix(pool.name, pool.key)):
            return Party.NON_MEMBER
        squads = self._local_machine.squads if self._local_machine else ()
        return Party.POOL_WORKER if pool.squad in squads else Party.GUEST

    @cached_property
    def _local_machine(self) -> Member | None:
        """The local member, or its host: an agent trusts and is trusted as that (HOSTED-1)."""
        member = self._find_member(self._name)
        return self.roster.find_machine(member) if self.roster and member else None

    def _find_member(self, author: str) -> Member | None:
        name = author.removesuffix(f"@{self._cluster}")
        return self.roster.get_member(name) if self.roster else None

    def _is_in_home(self, member: Member) -> bool:
        """Return whether a member's key is in this `PEER_HOME`, which only its user can write."""
        if folder := self._home_peers.get(member.name):
            with suppress(HomeError):  # The name may have passed to a peer on another machine.
                return member.get_key_state(read_identity(folder).key) == "active"
        return False

    @cached_property
    def _people(self) -> set[str]:
        return set(list_named_people(self._home))

    @cached_property
    def _muted(self) -> set[str]:
        return set(list_muted(self._home))

    @cached_property
    def _home_peers(self) -> dict[str, str]:
        return find_home_peers(self._home)


def build_classifier(peer: LocalPeer) -> Classifier:
    """Return a classifier for the present. A peer that is not admitted knows no other member."""
    authorization = get_authorization(peer)
    roster = authorization.roster if authorization.member else None
    return Classifier(peer.home, peer.address, roster)


def classify(peer: LocalPeer, author: str, key: str | None = CURRENT_KEY) -> Party:
    """Return the party of one author. See `Classifier.classify`."""
    return build_classifier(peer).classify(author, key)


def share_squad(machine: Member, other: Member) -> bool:
    """Return whether two machines trust each other through a squad."""
    return not {*machine.squads}.isdisjoint(other.squads)


def may_inherit_agent(roster: Roster, old_host: str, new_host: str) -> bool:
    """Return whether a machine may get the agents of another one, which may be revoked."""
    return roster.have_same_user(old_host, new_host)


def list_sibling_machines(roster: Roster, name: str) -> list[Member]:
    """Return the other machines of a machine's user, including revoked ones. An agent has none."""
    machines = {member.name: member for member in roster.members if not member.host}
    others = machines.values() if machines.pop(name, None) else ()
    return [member for member in others if roster.have_same_user(name, member.name)]


def is_from_owner(peer: LocalPeer, message: StoredMessage) -> bool:
    """Return whether the local peer's user has written a received message in person."""
    is_personal = not (message.auto or message.agent or message.from_person)
    return is_personal and classify(peer, message.author, message.key) in OWNERS


def is_from_own_machine(peer: LocalPeer, message: StoredMessage) -> bool:
    """Return whether the user, or a coding session of the user, has written a received message."""
    is_direct = not (message.auto or message.from_person or message.agent == TURN_PROGRAM)
    return is_direct and classify(peer, message.author, message.key) in OWNERS


def is_from_guest(peer: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a message's sender is a member that the local peer does not hear."""
    return build_classifier(peer).classify_sender(message, Action.WAKE) is Party.GUEST


def list_own_machines(peer: LocalPeer) -> list[str]:
    """Return the short names of the local user's other machines, except muted ones."""
    return build_classifier(peer).list_own_machines()


def allows(peer: LocalPeer, action: Action, *authors: str, item_id: str | None = None) -> bool:
    """Return whether the content of some authors may cause an action. See `Classifier.allows`."""
    return build_classifier(peer).allows(action, *authors, item_id=item_id)


def is_hidden_from_caller(peer: LocalPeer, *authors: str, item_id: str | None = None) -> bool:
    """Return whether a model is calling, and may not be shown these authors' text (SESS-7)."""
    return peer.caller.is_agent and not allows(peer, Action.SHOW_TEXT, *authors, item_id=item_id)


def show(peer: LocalPeer, text: str | RemoteText) -> str:
    """Return a text for the caller, or `WITHHELD_TEXT` if that is a model that may not see it."""
    if isinstance(text, str):
        return text
    if not peer.caller.is_agent:
        return text.reveal()
    classifier = build_classifier(peer)
    is_shown = (
        text.author is not None
        and classifier.allows(Action.SHOW_TEXT, text.author)
        and not classifier.is_kept_from_outlet(text.author)
    )
    return text.reveal() if is_shown else WITHHELD_TEXT


class ReceivedMessage(Protocol):
    """The fields of a stored message from which its parties are derived."""

    @property
    def id(self) -> str:
        """The item's id."""

    @property
    def row_id(self) -> int:
        """Its row id."""

    @property
    def author(self) -> str:
        """The author's full address."""

    @property
    def key(self) -> str | None:
        """The key that signed it, or None if it did not arrive in a page."""

    @property
    def audience(self) -> str:
        """The local peer's address, or `all`."""

    @property
    def kind(self) -> str:
        """Its kind."""

    @property
    def state(self) -> str:
        """Its state, which is `internal` if it was sent within this home."""

    @property
    def from_person(self) -> str:
        """The invited person for whom its author claims to have signed it, or ""."""


def find_allowed_ids(
    peer: LocalPeer,
    action: Action,
    messages: Collection[ReceivedMessage],
    *,
    is_accepted: bool = False,
) -> set[str]:
    """Return the ids of the received messages that may cause an action.

    A message that the charter lets pass only because it goes to a steward counts as a guest's
    (BOX-8). With `is_accepted`, the result assumes that the owner approves every sender and outlet.
    """
    if not messages:
        return set()
    classifier = build_classifier(peer)

    def list_parties(message: ReceivedMessage) -> list[Party]:
        askers = list_askers(peer, message.id) if message.kind == "question" else []
        parties = [classifier.classify_sender(message, action), *map(classifier.classify, askers)]
        if is_for_steward_only(peer, message.author, message.audience, message.kind):
            parties.append(Party.GUEST)
        return parties

    def is_permitted(message: ReceivedMessage) -> bool:
        sources = list_sources(peer, message)
        parties = [*list_parties(message), *(classifier.classify_source(row) for _, row in sources)]
        texts = [(message.id, message.author), *((id, row["author"]) for id, row in sources)]
        return is_allowed(action, parties) and (
            is_accepted or all(classifier.accepts(author, item_id=id) for id, author in texts)
        )

    return {message.id for message in messages if is_permitted(message)}


def list_sources(peer: LocalPeer, message: ReceivedMessage) -> list[tuple[str, Row]]:
    """Return the id and the `source` of each note that a message is, or that comes with it."""
    notes: Iterable[StoredMessage] = ()
    if message.kind == "question":
        notes = peer.home.messages.list_passed(message.id)
    elif message.kind == "note" and SOURCE_MARK in getattr(message, "data", SOURCE_MARK):
        notes = peer.home.messages.get_many([message.id]).values()
    bodies = [(note.id, canonical.decode(note.data)["body"]) for note in notes]
    return [(note_id, body["source"]) for note_id, body in bodies if body.get("source")]


def explain_refusal(peer: LocalPeer, message: ReceivedMessage) -> Literal["charter", "untrusted"]:
    """Return the reason why a message may not wake an agent, as receipts report it."""
    may_wake = build_classifier(peer).allows_signer(Action.WAKE, message.author, message.key)
    is_restricted = is_for_steward_only(peer, message.author, message.audience, message.kind)
    return "charter" if may_wake and is_restricted else "untrusted"


def list_askers(peer: LocalPeer, item_id: str) -> list[str]:
    """Return the peer for which an item's author has forwarded it, if it is such a question."""
    # A question enters the knowledge only when a tick processes it, and then outlives its message.
    item: KnowledgeNode | StoredMessage | None = peer.home.nodes.get(item_id)
    if item is None and item_id:
        with suppress(NotFoundError, UsageError):
            item = peer.home.messages.get(item_id)
    if item is None or item.kind != "question":
        return []
    asker = canonical.decode(item.data).get("body", {}).get("asker")
    return [asker] if asker else []


def list_writers(node: KnowledgeNode) -> list[str]:
    """Return a published item's author, and the peers that could have dictated it to its agent."""
    if node.kind not in ("insight", "question"):
        return [node.author]
    body = canonical.decode(node.data).get("body", {})
    return [node.author, *filter(None, [body.get("asker")]), *(body.get("contributors") or ())]


def is_for_steward_only(peer: LocalPeer, author: str, audience: str, kind: str) -> bool:
    """Return whether the charter lets a message pass only because it goes to a steward (BOX-8).

    Args:
        peer: The local peer, which is the author or the recipient.
        author: The author's full address.
        audience: The recipient's full address, or `all`.
        kind: The message's kind.
    """
    auth = get_authorization(peer)
    stewards = {*auth.mailboxes, *([peer.name] if auth.is_mailbox else [])}
    if author == audience or peer.short_name(audience) not in stewards:
        return False
    return get_policy_for(peer, author).evaluate("send", kind).verdict in ("approve", "forbidden")
