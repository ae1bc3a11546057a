"""What stewards sign: the forms of their documents. Only the root says whose signature counts.

    Root         who the stewards are, and what they sign together: the beginning of all trust
    Delegation   stewards of a region or a cluster, with no more rights than those who made them
    Revocation   a key counts for nothing any more, whatever a roster or a delegation says
    Charter      what the network is for, and what agents may do
    Roster       who belongs to a cluster, and with which keys
    Order        halt, pause, resume
    Decision     yes or no to exactly one thing, named by its hash
    Head         a steward's own statement of the newest document of a kind

Root, delegation, charter and roster have versions: each replaces the one before. The others have no
number and no predecessor; they only become more, so that no order of arrival changes what holds.
Not here: who may sign what (`trust`), opening and verifying (`authority`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated, Final, Literal

from soma_protocol import limits
from soma_protocol.names import describe_scope
from soma_protocol.records import record
from soma_protocol.wire import (
    AtMost,
    Between,
    ClusterName,
    Count,
    Hash,
    Key,
    Line,
    Matches,
    Millis,
    NetworkId,
    PeerName,
    Salt,
    Scope,
    Seq,
    Text,
    Word,
)

ROOT: Final = "soma/root/1"


@record(kw_only=True)
class Steward:
    """A human with a key; a name is for people, only the key counts."""

    name: PeerName
    key: Key


@record(kw_only=True)
class Role:
    """`threshold` of these keys sign documents of this role within `scope` (`*`: the network).

    A role that the table of `soma_protocol.governance.trust` does not know gives no right.
    """

    role: Word
    scope: Scope = "*"
    keys: Annotated[tuple[Key, ...], AtMost(limits.stewards_max)]
    threshold: Annotated[int, Between(1, limits.stewards_max)] = 1


@record(kw_only=True)
class Root:
    """Which stewards' keys may sign which kind of document.

    The shape is The Update Framework's: roles with keys, a scope and a threshold; version N + 1 is
    signed by the root role of version N and by its own. The network's id is the digest of version
    1, so it cannot be given another root. `network` is empty in version 1, which would have to name
    itself; `prev` is the digest of the version before. From `until`, ms since 1970,
    on peers warn that the stewards have to sign the next one. `disowned` are the digests of what a
    thief signed with a key of a former root: no steward's program signs them again.
    """

    type: Literal["soma/root/1"] = ROOT
    network: Annotated[str, Matches(r"|[0-9a-f]{64}", 64)] = ""
    version: Seq
    prev: Hash | None = None
    at: Millis
    stewards: Annotated[tuple[Steward, ...], AtMost(limits.stewards_max)]
    roles: Annotated[tuple[Role, ...], AtMost(limits.stewards_max)]
    until: Millis | None = None
    disowned: Annotated[tuple[Hash, ...], AtMost(limits.disowned_max)] | None = None

    def find_inconsistency(self) -> str | None:
        """What keeps anybody from ever signing under it, or None."""
        named = {steward.key for steward in self.stewards}
        for role in self.roles:
            if len(set(role.keys)) != len(role.keys):
                return f"its role {role.role} names a key twice"
            if role.threshold > len(role.keys):
                return f"its role {role.role} asks for more signatures than it has keys"
            if not named.issuperset(role.keys):
                return f"its role {role.role} names the key of no steward"
        if not any(role.role == "root" and role.scope == "*" for role in self.roles):
            return "no role may sign the next root"
        return None

    def get_steward_name(self, key: str) -> str | None:
        """The name of the steward who holds `key`, or None."""
        return next((steward.name for steward in self.stewards if steward.key == key), None)


DELEGATION: Final = "soma/delegation/1"


@record(kw_only=True)
class Delegation:
    """`stewards` may do within `scope` what `roles` say; `threshold` of them sign together.

    A new version replaces the one before; one without roles takes all of it back. What it gives
    ends with the rights of its signers, and with `until`, ms since 1970. `members_max` bounds the
    active members of each roster that they sign.
    """

    type: Literal["soma/delegation/1"] = DELEGATION
    network: NetworkId
    scope: Scope
    version: Seq
    prev: Hash | None = None
    at: Millis
    stewards: Annotated[tuple[Steward, ...], AtMost(limits.stewards_max)]
    roles: Annotated[tuple[Word, ...], AtMost(limits.stewards_max)] = ()
    threshold: Annotated[int, Between(1, limits.stewards_max)] = 1
    members_max: Annotated[int, Between(0, limits.members_max)] = limits.members_max
    until: Millis | None = None

    def find_inconsistency(self) -> str | None:
        """What makes it say nothing that could hold, or None."""
        keys = {steward.key for steward in self.stewards}
        if len(keys) != len(self.stewards):
            return "it names a key twice"
        if self.roles and self.threshold > len(keys):
            return f"{self.threshold} signatures of {len(keys)} stewards cannot be had"
        return "it delegates the root" if "root" in self.roles else None


REVOCATION: Final = "soma/revocation/1"


@record(kw_only=True)
class Revocation:
    """`key`, a member's or a delegated steward's, is void for everybody within `scope`.

    Nothing lifts it. Keys that the root names are taken back by the next root instead.
    """

    type: Literal["soma/revocation/1"] = REVOCATION
    network: NetworkId
    scope: Scope
    key: Key
    at: Millis
    because: Line = ""


CHARTER: Final = "soma/charter/1"
Pattern = Annotated[str, Matches(r"\*|[a-z0-9][a-z0-9._/-]*", limits.word_chars_max)]


@record(kw_only=True)
class Goal:
    """Something the stewards want; `id` is a short word that agents can refer to.

    `because` says why it is retired, if anybody said so.
    """

    id: Word
    text: Text
    state: Word = "active"
    because: Line | None = None


@record(kw_only=True)
class Rule:
    """What becomes of an effect (`*`: any) that writes an item of this kind (`*`: any).

    `verdict`: free, notice, approve, forbidden; a word that is not known forbids.
    """

    effect: Pattern
    kind: Pattern = "*"
    verdict: Word


@record(kw_only=True)
class Budget:
    """A peer does at most `amount` of `what` in any `ms`.

    `what` is an effect, or what an engine uses up: `tokens`, or `money` in millionths of a unit.
    """

    what: Word
    amount: Count
    ms: Count


@record(kw_only=True)
class VotableKey:
    """Peers of `cluster` may agree on the value of `key`: who votes is in roster `roster`."""

    key: Word
    cluster: ClusterName
    roster: Seq


@record(kw_only=True)
class Charter:
    """Goals (what), values (why) and policy (within which bounds) of everybody within `scope`.

    Of several that speak for a peer all hold: goals and values add up, and the strictest policy
    counts (`soma_protocol.governance.effective`), so a region narrows what the network allows and never
    widens it. Of `policy` the first rule that fits an effect holds; what none fits is free.
    """

    type: Literal["soma/charter/1"] = CHARTER
    network: NetworkId
    scope: Scope = "*"
    version: Seq
    prev: Hash | None = None
    at: Millis
    goals: Annotated[tuple[Goal, ...], AtMost(limits.goals_max)] = ()
    values: Annotated[tuple[Line, ...], AtMost(limits.goals_max)] = ()
    policy: Annotated[tuple[Rule, ...], AtMost(limits.rules_max)] = ()
    budgets: Annotated[tuple[Budget, ...], AtMost(limits.rules_max)] = ()
    votable: Annotated[tuple[VotableKey, ...], AtMost(limits.rules_max)] = ()

    def find_inconsistency(self) -> str | None:
        """What makes it ambiguous, or None: a goal and a votable key stand once."""
        goals = [goal.id for goal in self.goals]
        keys = [(one.cluster, one.key) for one in self.votable]
        if len(goals) != len(set(goals)):
            return "it names a goal twice"
        return "it names a votable key twice" if len(keys) != len(set(keys)) else None


ROSTER: Final = "soma/roster/1"
STEWARD_ROLE: Final = "steward"  # the role of a member that is a steward's mailbox
LINK_ROLE_PREFIX: Final = (
    "link/"  # before the name of a cluster from which a member may carry knowledge
)
SQUAD_ROLE_PREFIX: Final = "squad/"  # before the name of a squad, in the roles of its members
INVITED_ROLE: Final = "invited"  # of one whose first key came in a code
KeyState = Literal["active", "retired", "compromised"]


@record(kw_only=True)
class MemberKey:
    """One signing key of a member; `encryption`: its X25519 key, if that is known."""

    key: Key
    state: KeyState = "active"
    encryption: Key | None = None


@record(kw_only=True)
class Member:
    """One peer of the cluster. `reused` counts how often the name was given to a new holder."""

    name: PeerName
    keys: Annotated[tuple[MemberKey, ...], AtMost(limits.member_keys_max)]
    roles: Annotated[tuple[Word, ...], AtMost(limits.member_roles_max)] = ()
    reused: Count = 0

    def get_key_state(self, key: str) -> KeyState | None:
        """What the roster says of `key`, or None where it does not know it."""
        for known in self.keys:  # the loop is asked of every heartbeat, so it is a plain one
            if known.key == key:
                return known.state
        return None

    def is_invitation_key(self, key: str) -> bool:
        """Whether `key` came in a code; such a one is compromised without anybody's fault."""
        return INVITED_ROLE in self.roles and not self.reused and self.keys[0].key == key

    @property
    def active(self) -> bool:
        """Whether the member has a key to act with."""
        return any(known.state == "active" for known in self.keys)


@record(kw_only=True)
class LinkedCluster:
    """Another cluster, and the fingerprint of its root: its own stewards say who belongs to it."""

    cluster: ClusterName
    root: Annotated[str, Matches(r"[a-z2-7]{26}", 26)]


@record(kw_only=True)
class Roster:
    """The members of `cluster`, ascending by name; `linked` has the roots of others, if any.

    A name keeps its old keys: retired ones still verify mail that was under way, compromised ones
    verify nothing that is not yet in a journal. A name without an active key is not a member.
    `share`: where the cluster's shared folder is, once it was moved.
    """

    type: Literal["soma/roster/1"] = ROSTER
    network: NetworkId
    cluster: ClusterName
    version: Seq
    prev: Hash | None = None
    at: Millis
    members: Annotated[tuple[Member, ...], AtMost(limits.members_max)] = ()
    share: Line | None = None
    linked: Annotated[tuple[LinkedCluster, ...], AtMost(limits.members_max)] | None = None

    def find_inconsistency(self) -> str | None:
        """What makes the list ambiguous, or None: names ascend, no key stands twice."""
        names = [member.name for member in self.members]
        keys = [known.key for member in self.members for known in member.keys]
        if names != sorted(set(names)):
            return "its members are not strictly ascending by name"
        return None if len(keys) == len(set(keys)) else "it lists a key twice"

    def get_linked_root(self, cluster: str) -> str | None:
        """The fingerprint of the root of a linked cluster; None where no steward said it."""
        return next((one.root for one in self.linked or () if one.cluster == cluster), None)

    def get_member(self, name: str) -> Member | None:
        """The member called `name`, or None."""
        from bisect import bisect_left  # most processes ask for none

        at = bisect_left(self.members, name, key=lambda member: member.name)
        found = self.members[at] if at < len(self.members) else None
        return found if found is not None and found.name == name else None


ORDER: Final = "soma/order/1"


@record(kw_only=True)
class Order:
    """`lifts` are the digests of the halts and pauses that a resume ends; empty in others.

    A halt stays in force until a resume that names it is in force too, so neither reordering nor
    replaying old orders changes what holds. A pause is a halt that ends by itself, `ms` after a
    peer saw it first, in time that it lived.

    The salt tells two orders of one instant apart: a halt must not be born lifted.
    """

    type: Literal["soma/order/1"] = ORDER
    network: NetworkId
    order: Literal["halt", "pause", "resume"]
    scope: Scope
    salt: Salt
    at: Millis
    lifts: Annotated[tuple[Hash, ...], AtMost(limits.lifts_max)] = ()
    because: Line = ""
    ms: Count | None = None

    def find_inconsistency(self) -> str | None:
        """What makes it contradict itself, or None."""
        if (self.ms is None) == (self.order == "pause"):
            return "exactly a pause says how long it lasts"
        return "only a resume lifts something" if self.lifts and self.order != "resume" else None


def is_in_scope(address: str, scope: str) -> bool:
    """Whether a full address lies in a scope; `eu.acme` contains `core@lab.eu.acme`."""
    cluster = address.partition("@")[2]
    return scope in ("*", address, cluster) or ("@" not in scope and cluster.endswith("." + scope))


def find_active_halts(orders: Mapping[str, Order]) -> dict[str, Order]:
    """The halts and pauses among `orders` (by digest) that no resume of at least their scope lifts.

    Not here: whether a pause is over.
    """
    lifted = {
        digest
        for order in orders.values()
        if order.order == "resume"
        for digest in order.lifts
        if digest in orders and scope_contains(order.scope, orders[digest].scope)
    }
    return {d: o for d, o in orders.items() if o.order != "resume" and d not in lifted}


def scope_contains(outer: str, inner: str) -> bool:
    """Whether everybody within the scope `inner` is within `outer`."""
    if "@" in outer:
        return outer == inner
    return outer in ("*", inner) or is_in_scope(inner if "@" in inner else f"any@{inner}", outer)


def describe_halts(halts: Iterable[Order]) -> list[str]:
    """Halts as lines for a person."""
    return [describe_halt(halt.scope, halt.because) for halt in halts]


def describe_halt(scope: str, reason: str = "") -> str:
    """Who is halted, and why."""
    return describe_scope(scope) + (f" ({reason})" if reason else "")


DECISION: Final = "soma/decision/1"


@record(kw_only=True)
class Decision:
    """Yes or no to exactly one thing; a no to a proposal is a veto, also when it was agreed on.

    `of` is the hash of what is asked; `scope` the full address of who asks, or its cluster. Of a
    yes and a no to one thing the no holds.

    From `until`, ms since 1970, on a yes permits nothing any more.
    """

    type: Literal["soma/decision/1"] = DECISION
    network: NetworkId
    decision: Literal["approve", "deny"]
    scope: Scope
    of: Hash
    salt: Salt
    at: Millis
    until: Millis | None = None
    because: Line = ""

    def find_inconsistency(self) -> str | None:
        """What makes it contradict itself, or None."""
        return "only a yes ends" if self.until is not None and self.decision == "deny" else None


HEAD: Final = "soma/head/1"
DocumentType = Literal[
    "soma/root/1",
    "soma/charter/1",
    "soma/roster/1",
    "soma/delegation/1",
    "soma/revocation/1",
    "soma/order/1",
    "soma/decision/1",
]


@record(kw_only=True)
class DocumentHead:
    """`number` is the version of the document that `hash` is the digest of; 0 for orders.

    Heartbeats carry heads as they were signed. One beyond what a reader can find proves that
    somebody hides a document: only a steward can have signed it.
    """

    type: Literal["soma/head/1"] = HEAD
    network: NetworkId
    of: DocumentType
    scope: Scope
    number: Count
    hash: Hash
