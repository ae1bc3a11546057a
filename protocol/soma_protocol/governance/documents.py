"""Wire types of the documents that stewards sign. All authority derives from the root.

    Root           the stewards and their roles
    Delegation     stewards for a region or cluster, named by a steward of the root
    Revocation     invalidates a key, whatever a roster or delegation says
    Charter        the network's goals and the policy for agents
    Roster         the members of a cluster and their keys
    Order          a halt, pause or resume
    Decision       the approval or denial of one request, identified by its hash
    DocumentHead   a signed reference to the newest document of a type

Roots, delegations, charters and rosters are versioned: `version` counts from 1 and `prev` is the
digest of the previous version. The other documents only accumulate, so the order in which they
arrive does not matter. `at` is the signing time, and all times are milliseconds since the Unix
epoch. See `trust` for authorization and `verify` for verification.

A *reset* is a root that increases `generation`. Every other document states the generation in which
it was signed, and is void in any other.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Annotated, Final, Literal

from soma_protocol import limits
from soma_protocol.names import describe_scope, get_worker_pool
from soma_protocol.records import record, replace
from soma_protocol.wire import (
    AtMost,
    Between,
    Ciphertext,
    ClusterName,
    Count,
    Epoch,
    Hash,
    Key,
    Length,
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
    """A person who signs governance documents. Only the key is authoritative, not the name."""

    name: PeerName
    key: Key


@record(kw_only=True)
class Role:
    """The keys that may sign one category of steward document.

    Attributes:
        role: The name of the role. A name that `trust.SIGNING_ROLES` does not use grants nothing.
        scope: The region or cluster in which the role applies, or `*` for the whole network.
        keys: The public keys that hold the role.
        threshold: Always 1. Version 0.4 allowed more, which is refused (AUTH-16).
    """

    role: Word
    scope: Scope = "*"
    keys: Annotated[tuple[Key, ...], AtMost(limits.stewards_max)]
    threshold: Annotated[int, Between(1, limits.stewards_max)] = 1


@record(kw_only=True)
class Location:
    """The path or URL of the shared folder to which a cluster has moved."""

    cluster: ClusterName
    share: Line


@record(kw_only=True)
class KeptDocument:
    """The digest of a document for which a root vouches, and the keys that signed it."""

    hash: Hash
    keys: Annotated[tuple[Key, ...], AtMost(limits.signatures_max)]


@record(kw_only=True)
class Root:
    """The root of trust, which lists the stewards and the documents that each may sign.

    It follows The Update Framework: version N + 1 must be signed by the root role of both version N
    and itself. The network id is the digest of version 1, so that root cannot be swapped.

    Attributes:
        network: The network id. It is empty in version 1, which cannot contain its own digest.
        prev: The digest of the previous version.
        until: The expiry time, after which peers warn that the stewards must sign a new root.
        generation: The number of the latest reset, or None before the first.
        keep: Documents that count as signed by its stewards. Only version 0.4 adds any (AUTH-29).
        locations: The shared folders of the clusters that have moved.
        encrypted: Whether the network encrypts its files. Only version 1 decides this (CRYPT-1).
    """

    type: Literal["soma/root/1"] = ROOT
    network: Annotated[str, Matches(r"|[0-9a-f]{64}", 64)] = ""
    version: Seq
    prev: Hash | None = None
    at: Millis
    stewards: Annotated[tuple[Steward, ...], AtMost(limits.stewards_max)]
    roles: Annotated[tuple[Role, ...], AtMost(limits.stewards_max)]
    until: Millis | None = None
    generation: Seq | None = None
    keep: Annotated[tuple[KeptDocument, ...], AtMost(limits.kept_documents_max)] | None = None
    locations: Annotated[tuple[Location, ...], AtMost(limits.members_max)] | None = None
    encrypted: bool | None = None

    def find_inconsistency(self) -> str | None:
        """Return why this root is unusable, such as a role without keys, or None if valid."""
        steward_keys = {steward.key for steward in self.stewards}
        for role in self.roles:
            if len(set(role.keys)) != len(role.keys):
                return f"role {role.role} lists a key twice"
            if not role.keys:
                return f"role {role.role} has no key"
            if not steward_keys.issuperset(role.keys):
                return f"role {role.role} lists a key that belongs to no steward"
        if not any(role.role == "root" and role.scope == "*" for role in self.roles):
            return "the root authorizes no steward to sign its next version"
        return None

    def get_location(self, cluster: str) -> str | None:
        """Return the shared folder to which this root moves a cluster, or None."""
        locations = self.locations or ()
        return next((entry.share for entry in locations if entry.cluster == cluster), None)

    def get_steward_name(self, key: str) -> str | None:
        """Return the name of the steward with this public key, or None."""
        return next((steward.name for steward in self.stewards if steward.key == key), None)


DELEGATION: Final = "soma/delegation/1"


@record(kw_only=True)
class Delegation:
    """A steward document that grants roles to other stewards within a scope.

    A new version replaces the previous one, and a version without roles withdraws the delegation.
    The grant also ends when its signer leaves the root.

    Attributes:
        stewards: The stewards that receive the roles.
        roles: The delegated roles.
        threshold: Always 1. Version 0.4 allowed more, which is refused (AUTH-16).
        members_max: The maximum number of active members in each roster that they sign.
        until: The expiry time, if any.
    """

    type: Literal["soma/delegation/1"] = DELEGATION
    network: NetworkId
    generation: Seq | None = None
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
        """Return why this delegation is invalid, such as a duplicate key, or None if valid."""
        keys = {steward.key for steward in self.stewards}
        if len(keys) != len(self.stewards):
            return "the delegation lists a key twice"
        if self.roles and not keys:
            return "the delegation grants roles but lists no steward"
        if "root" in self.roles or "delegation" in self.roles:
            return "only the root's own stewards may sign a root or a delegation"
        return None


KeyId = Hash
Box = Annotated[str, Matches(r"[A-Za-z0-9_-]{107}", 107)]


@record(kw_only=True)
class KeyBox:
    """A cluster key or a document key, encrypted for one member or steward.

    Attributes:
        key: The holder's signing key.
        root: The version of the next root that makes the holder a steward, if any.
    """

    key: Key
    box: Box
    root: Seq | None = None


@record(kw_only=True)
class EncryptedTexts:
    """The free text of a steward document; see `soma_protocol.governance.texts`.

    Attributes:
        texts: The fields with free text, encrypted with the document key.
        key: The document key, encrypted with the key of the signer's cluster.
        boxes: The document key for each steward who may sign a charter's next version.
    """

    texts: Ciphertext
    key: Ciphertext
    boxes: Annotated[tuple[KeyBox, ...], AtMost(limits.signatures_max)] = ()


REVOCATION: Final = "soma/revocation/1"


@record(kw_only=True)
class Revocation:
    """A steward document that permanently invalidates a member's or delegate's key in a scope.

    A key that the root lists is removed by signing a new root instead.

    Attributes:
        kept_until: The peers of the key's user keep what they had received from it by this time.
    """

    type: Literal["soma/revocation/1"] = REVOCATION
    network: NetworkId
    generation: Seq | None = None
    scope: Scope
    key: Key
    at: Millis
    kept_until: Millis | None = None
    reason: Line = ""
    encrypted: EncryptedTexts | None = None


CHARTER: Final = "soma/charter/1"
Pattern = Annotated[str, Matches(r"\*|[a-z0-9][a-z0-9._/-]*", limits.word_chars_max)]


@record(kw_only=True)
class Goal:
    """A goal in a charter.

    Attributes:
        id: A short identifier that agents can refer to.
        text: The description.
        state: `active`, or another word such as `retired` if the goal no longer applies.
        reason: The reason for retiring the goal, if one was given.
    """

    id: Word
    text: Text
    state: Word = "active"
    reason: Line | None = None


@record(kw_only=True)
class Rule:
    """A charter's policy rule, which assigns a verdict to matching actions.

    Attributes:
        effect: The effect that it matches, such as `send`, or `*` for any.
        kind: The item kind that it matches, or `*` for any.
        verdict: `allowed`, `approve` (needs a steward's approval) or `forbidden`.
            An unknown verdict forbids.
    """

    effect: Pattern
    kind: Pattern = "*"
    verdict: Word


@record(kw_only=True)
class Budget:
    """A charter's limit on how much of a resource a peer may use in a sliding time window.

    Attributes:
        resource: `tokens`, or `money` in millionths of a dollar.
        amount: The maximum per window.
        window_ms: The length of the window in milliseconds.
    """

    resource: Word
    amount: Count
    window_ms: Count


@record(kw_only=True)
class SquadSkill:
    """Instructions that the agents of a squad follow in tasks whose method is `name`."""

    squad: Word
    name: Word
    text: Annotated[str, Length(1, limits.skill_chars_max)]


@record(kw_only=True)
class Charter:
    """A steward document with the goals, values and policy for all peers in a scope.

    All charters that cover a peer apply. Their goals and values add up and the strictest policy
    wins (see `soma_protocol.governance.effective`), so a region can restrict the network's policy
    but never relax it. Within `policy` the first matching rule applies, and an effect that matches
    no rule is allowed. `skills` count only in a charter whose scope is a cluster.
    """

    type: Literal["soma/charter/1"] = CHARTER
    network: NetworkId
    generation: Seq | None = None
    scope: Scope = "*"
    version: Seq
    prev: Hash | None = None
    at: Millis
    goals: Annotated[tuple[Goal, ...], AtMost(limits.goals_max)] = ()
    values: Annotated[tuple[Line, ...], AtMost(limits.goals_max)] = ()
    policy: Annotated[tuple[Rule, ...], AtMost(limits.rules_max)] = ()
    budgets: Annotated[tuple[Budget, ...], AtMost(limits.rules_max)] = ()
    skills: Annotated[tuple[SquadSkill, ...], AtMost(limits.skills_max)] | None = None
    encrypted: EncryptedTexts | None = None

    def find_inconsistency(self) -> str | None:
        """Return an error message if a goal is listed twice, or else None."""
        goals = [goal.id for goal in self.goals]
        if len(goals) != len(set(goals)):
            return "the charter lists a goal twice"
        return None


ROSTER: Final = "soma/roster/1"
STEWARD_ROLE: Final = "steward"  # Marks a member as a steward's mailbox.
LINK_ROLE_PREFIX: Final = "link/"  # `link/CLUSTER` lets a member forward items from that cluster.
SQUAD_ROLE_PREFIX: Final = "squad/"  # `squad/NAME` marks the members of a squad.
COORDINATOR_ROLE_PREFIX: Final = "coordinator/"  # `coordinator/NAME` coordinates that squad.
AGENT_ROLE_PREFIX: Final = "agent/"  # `agent/NAME` marks an agent that the member NAME hosts.
OWNER_ROLE: Final = "owner"  # The squad with this member's name consists of its user's machines.
KeyState = Literal["active", "spare", "retired", "compromised"]
SUPERSEDED_STATES: Final = ("spare", "retired")  # Another key acts, but signatures stay valid.
VALID_STATES: Final = ("active", *SUPERSEDED_STATES)
ENDED_STATES: Final = ("retired", "compromised")  # The key can never become active again.


@record(kw_only=True)
class MemberKey:
    """A member's signing key, its state, and the matching X25519 `encryption` key if known.

    Attributes:
        host: The machine that has a bridge's key, or an agent's key that is not the active one.
        term: The highest term that an agent's key is known to have signed; see `terms`.
    """

    key: Key
    state: KeyState = "active"
    encryption: Key | None = None
    host: PeerName | None = None
    term: Seq | None = None


@record(kw_only=True)
class Member:
    """One peer in a roster. `reuse_count` counts the reassignments of its name."""

    name: PeerName
    keys: Annotated[tuple[MemberKey, ...], AtMost(limits.member_keys_max)]
    roles: Annotated[tuple[Word, ...], AtMost(limits.member_roles_max)] = ()
    reuse_count: Count = 0

    def get_key_state(self, key: str) -> KeyState | None:
        """Return the state of a key, or None if it is unlisted."""
        for member_key in self.keys:  # A plain loop is fastest, and this runs for every heartbeat.
            if member_key.key == key:
                return member_key.state
        return None

    @property
    def active(self) -> bool:
        """Whether the member has at least one active key."""
        return any(member_key.state == "active" for member_key in self.keys)

    @property
    def spare(self) -> MemberKey | None:
        """The key of an agent's standby, or None."""
        for member_key in self.keys:  # A plain loop is fastest, and this runs for every member.
            if member_key.state == "spare":
                return member_key
        return None

    @property
    def live_keys(self) -> tuple[MemberKey, ...]:
        """The active and spare keys, which hold the cluster key."""
        return tuple(entry for entry in self.keys if entry.state in ("active", "spare"))

    @property
    def term(self) -> int:
        """The highest term of the live keys, or 0 if none has taken over."""
        return max((entry.term or 0 for entry in self.live_keys), default=0)

    @property
    def host(self) -> str:
        """The name of the member that hosts this one as an agent, or ""."""
        roles = (role for role in self.roles if role.startswith(AGENT_ROLE_PREFIX))
        return next(roles, "").removeprefix(AGENT_ROLE_PREFIX)

    @property
    def pool(self) -> str:
        """The name of the member's worker pool, or "" if it is a permanent member."""
        return get_worker_pool(self.name)

    @property
    def memberships(self) -> tuple[str, ...]:
        """The names of the squads whose mail and knowledge the member gets (SQUAD-11)."""
        return tuple(
            role.removeprefix(SQUAD_ROLE_PREFIX)
            for role in self.roles
            if role.startswith(SQUAD_ROLE_PREFIX)
        )

    @property
    def squads(self) -> tuple[str, ...]:
        """The `memberships` that confer trust and tasks. Those of an agent do not (HOSTED-1)."""
        return () if self.host else self.memberships


def _has_valid_spare(member: Member) -> bool:
    """Return whether a member has no spare key, or one as SPARE-1 describes."""
    if member.spare is None:
        return True
    states = [entry.state for entry in member.live_keys]
    is_elsewhere = member.spare.host not in (None, member.host)
    return bool(member.host) and is_elsewhere and len(states) == len(set(states))


TicketPurpose = Literal["machine", "bridge", "pool"]
RootFingerprint = Annotated[str, Matches(r"[a-z2-7]{26}", 26)]


@record(kw_only=True)
class PoolTerms:
    """The limits of a pool's ticket.

    Attributes:
        size: The maximum number of workers at a time.
        lease_ms: The longest time for which a worker is admitted without a renewal.
    """

    size: Annotated[int, Between(1, limits.pool_workers_max)]
    lease_ms: Count


@record(kw_only=True)
class Ticket:
    """A steward's permission to join, for the holder of a code. See `tickets` for its use.

    Attributes:
        name: The name of the new member, or of the pool.
        key: The public key that is derived from the code.
        purpose: A `machine` or a `bridge` joins once and gets the cluster key. The workers of a
            `pool` join any number of times and get no key; their squad's coordinator admits them.
        roles: The holder's roles. A bridge has only that of its link, a pool that of its squad.
        until: The expiry time, by the admitter's clock. A pool's leases end then too.
        admitter: The member that decides which request uses the ticket. None for a pool.
        admitter_key: The key with which it signs that decision.
        admitter_epoch: The epoch in which it may decide. In a later one, it may have forgotten.
        requires_endorsement: For a bridge, see `LinkedCluster`.
        host: For a bridge, the machine that will run it, if that is known. See `MemberKey`.
        pool: For a pool, its limits.
    """

    name: PeerName
    key: Key
    purpose: TicketPurpose = "machine"
    roles: Annotated[tuple[Word, ...], AtMost(limits.member_roles_max)] = ()
    until: Millis
    admitter: PeerName | None = None
    admitter_key: Key | None = None
    admitter_epoch: Epoch | None = None
    requires_endorsement: bool | None = None
    host: PeerName | None = None
    pool: PoolTerms | None = None

    @property
    def link(self) -> str:
        """The cluster from which a bridge forwards, or "" for another purpose."""
        return self.roles[0].removeprefix(LINK_ROLE_PREFIX) if self.purpose == "bridge" else ""

    @property
    def squad(self) -> str:
        """The squad of a pool's workers, or "" for another purpose."""
        return self.roles[0].removeprefix(SQUAD_ROLE_PREFIX) if self.pool else ""

    @property
    def size(self) -> int:
        """The number of peers that the ticket admits at a time."""
        return self.pool.size if self.pool else 1

    @property
    def lease_ms(self) -> int:
        """The longest lease of a pool's worker, or 0 for another purpose."""
        return self.pool.lease_ms if self.pool else 0

    def fits_purpose(self) -> bool:
        """Return whether the ticket has the fields of its purpose, and no others (TICKET-1)."""
        admitter = (self.admitter, self.admitter_key, self.admitter_epoch)
        role = self.roles[0] if len(self.roles) == 1 else ""
        if self.purpose == "pool":
            return bool(self.pool) and not any(admitter) and role.startswith(SQUAD_ROLE_PREFIX)
        has_role = self.purpose == "machine" or role.startswith(LINK_ROLE_PREFIX)
        return not self.pool and all(admitter) and has_role


@record(kw_only=True)
class LinkedCluster:
    """A remote cluster and the fingerprint of its root, whose stewards define its members.

    Attributes:
        requires_endorsement: True if its insights reach agents only after a person's endorsement.
    """

    cluster: ClusterName
    root: RootFingerprint
    requires_endorsement: bool | None = None


@record(kw_only=True)
class ClusterKey:
    """The key that encrypts a cluster's common files; see `cluster_keys`.

    Attributes:
        earlier: The former keys, encrypted with this one.
    """

    id: KeyId
    boxes: Annotated[tuple[KeyBox, ...], AtMost(limits.key_boxes_max)]
    earlier: Annotated[str, Matches(r"[A-Za-z0-9_-]*", 43 * limits.former_keys_max)] | None = None


@record(kw_only=True)
class Roster:
    """A steward document that lists the members of a cluster and their keys.

    Members keep their old keys. A retired key still verifies messages that were in transit, and a
    compromised key verifies nothing that is not already stored. A name without an active key is not
    a member.

    Attributes:
        members: The members, sorted by name.
        tickets: The open tickets, sorted by name.
        share: The location of the cluster's shared folder, if it was moved. The root overrides it.
        linked: The roots of linked clusters, if any.
        unlinked: The clusters whose links have been removed. Some may since have been linked again.
        cluster_key: The cluster key and its holders, if the network is encrypted.
    """

    type: Literal["soma/roster/1"] = ROSTER
    network: NetworkId
    generation: Seq | None = None
    cluster: ClusterName
    version: Seq
    prev: Hash | None = None
    at: Millis
    members: Annotated[tuple[Member, ...], AtMost(limits.members_max)] = ()
    tickets: Annotated[tuple[Ticket, ...], AtMost(limits.tickets_max)] | None = None
    share: Line | None = None
    linked: Annotated[tuple[LinkedCluster, ...], AtMost(limits.members_max)] | None = None
    unlinked: Annotated[tuple[ClusterName, ...], AtMost(limits.members_max)] | None = None
    cluster_key: ClusterKey | None = None

    def find_inconsistency(self) -> str | None:
        """Return an error message if members are unsorted or a key is repeated, or else None."""
        names = [member.name for member in self.members]
        keys = [member_key.key for member in self.members for member_key in member.keys]
        if names != sorted(set(names)):
            return "the roster's members are not sorted by name, or a name is repeated"
        if not all(map(_has_valid_spare, self.members)):
            return "the roster has a spare key that is not an agent's only one, on another host"
        invited = [ticket.name for ticket in self.tickets or ()]
        keys += [ticket.key for ticket in self.tickets or ()]
        if invited != sorted(set(invited)):
            return "the roster's invitations are not sorted by name, or a name is repeated"
        if any(member and member.active for member in map(self.get_member, invited)):
            return "the roster invites a peer under the name of an active member"
        if not all(ticket.fits_purpose() for ticket in self.tickets or ()):
            return "the roster has a ticket whose fields do not fit its purpose"
        if len(self.pools) > limits.pools_max or any(map(get_worker_pool, (*names, *invited))):
            return "the roster has too many pools, or lists a pool worker's name"
        if len({*names, *invited}) > limits.members_max:
            return f"the roster has more than {limits.members_max} members and invitations"
        return None if len(keys) == len(set(keys)) else "the roster lists a key twice"

    @property
    def invitations(self) -> tuple[Ticket, ...]:
        """The tickets that work once, and whose holders get the cluster key."""
        return tuple(ticket for ticket in self.tickets or () if not ticket.pool)

    @property
    def pools(self) -> tuple[Ticket, ...]:
        """The tickets of worker pools."""
        return tuple(ticket for ticket in self.tickets or () if ticket.pool)

    def get_ticket(self, name: str) -> Ticket | None:
        """Return the ticket with a name, whatever its purpose, or None."""
        return next((ticket for ticket in self.tickets or () if ticket.name == name), None)

    def get_pool(self, name: str) -> Ticket | None:
        """Return the ticket of the worker pool with a name, or None."""
        return next((pool for pool in self.pools if pool.name == name), None)

    def with_link(self, cluster: str, root: str, requires_endorsement: bool | None) -> Roster:
        """Return a copy that pins a cluster's root. None keeps the choice on endorsements."""
        links = {link.cluster: link for link in self.linked or ()}
        if requires_endorsement is None and cluster in links:
            requires_endorsement = links[cluster].requires_endorsement
        links[cluster] = LinkedCluster(
            cluster=cluster, root=root, requires_endorsement=requires_endorsement or None
        )
        return replace(self, linked=tuple(links[name] for name in sorted(links)))

    def get_linked_root(self, cluster: str) -> str | None:
        """Return the root fingerprint of a linked cluster, or None if this roster lists none."""
        return next((link.root for link in self.linked or () if link.cluster == cluster), None)

    def get_squad_coordinator(self, squad: str) -> str | None:
        """Return the short name of a squad's coordinator, or None if it has none (SQUAD-1).

        The caller must already have marked revoked keys as compromised.
        """
        roles = {SQUAD_ROLE_PREFIX + squad, COORDINATOR_ROLE_PREFIX + squad}
        holders = (member for member in self.members if roles.issubset(member.roles))
        return next((member.name for member in holders if member.active and not member.host), None)

    def have_same_user(self, first: str, second: str) -> bool:
        """Return whether the members with two names are the same one, or machines of one user."""
        members = self.get_member(first), self.get_member(second)
        if members[0] is None or members[1] is None:
            return False
        return first == second or any(
            map(self.is_owner, {*members[0].squads} & {*members[1].squads})
        )

    def is_owner(self, name: str) -> bool:
        """Return whether the squad with this name consists of one user's machines (SQUAD-8)."""
        member = self.get_member(name)
        return member is not None and OWNER_ROLE in member.roles

    def find_machine(self, member: Member) -> Member | None:
        """Return an agent's host, or any other member itself.

        The result is None if the host is not an active member, or is an agent too (HOSTED-1).
        """
        if not (name := member.host):
            return member
        host = self.get_member(name)
        return host if host is not None and host.active and not host.host else None

    def get_member(self, name: str) -> Member | None:
        """Return the member with this short name, or None."""
        import bisect  # Deferred: most commands never look up a member.

        index = bisect.bisect_left(self.members, name, key=attrgetter("name"))
        candidate = self.members[index] if index < len(self.members) else None
        return candidate if candidate is not None and candidate.name == name else None


ORDER: Final = "soma/order/1"


@record(kw_only=True)
class Order:
    """A steward document that halts, pauses or resumes the peers in a scope.

    A halt applies until a valid resume lists it, so reordering or replaying orders changes nothing.

    Attributes:
        salt: Distinguishes orders signed at the same instant, so that a new halt is never already
            lifted.
        lifts: The digests of the halts and pauses that a resume ends. Other orders leave it empty.
        duration_ms: The length of a pause in milliseconds. Each peer counts from first seeing the
            order.
    """

    type: Literal["soma/order/1"] = ORDER
    network: NetworkId
    generation: Seq | None = None
    order: Literal["halt", "pause", "resume"]
    scope: Scope
    salt: Salt
    at: Millis
    lifts: Annotated[tuple[Hash, ...], AtMost(limits.lifts_max)] = ()
    reason: Line = ""
    duration_ms: Count | None = None
    encrypted: EncryptedTexts | None = None

    def find_inconsistency(self) -> str | None:
        """Return an error message if the fields do not fit the order's type, or else None."""
        if (self.duration_ms is None) == (self.order == "pause"):
            return "a pause must have a duration, and other orders must not"
        return (
            "only a resume order can lift halts" if self.lifts and self.order != "resume" else None
        )


def is_in_scope(address: str, scope: str) -> bool:
    """Return whether a peer's address lies in a scope, such as `core@lab.eu` in the region `eu`."""
    cluster = address.partition("@")[2]
    return scope in ("*", address, cluster) or ("@" not in scope and cluster.endswith("." + scope))


def find_active_halts(orders: Mapping[str, Order]) -> dict[str, Order]:
    """Return the halts and pauses, by digest, that no resume order has lifted.

    A resume lifts a halt only if its scope contains the halt's. Expiry of pauses is not considered.
    """
    lifted = {
        digest
        for order in orders.values()
        if order.order == "resume"
        for digest in order.lifts
        if digest in orders and scope_contains(order.scope, orders[digest].scope)
    }
    return {
        digest: order
        for digest, order in orders.items()
        if order.order != "resume" and digest not in lifted
    }


def scope_contains(outer: str, inner: str) -> bool:
    """Return whether every address in the scope `inner` is also in the scope `outer`.

    A scope is the whole network, a region, a cluster or one peer.
    """
    if "@" in outer:
        return outer == inner
    return outer in ("*", inner) or is_in_scope(inner if "@" in inner else f"any@{inner}", outer)


def is_below(cluster: str, region: str) -> bool:
    """Return whether a cluster's name places it in a region other than itself."""
    return cluster.endswith("." + region)


def describe_halts(halts: Iterable[Order]) -> list[str]:
    """Return one line per halt with its scope and reason, for display."""
    return [describe_halt(halt.scope, halt.reason) for halt in halts]


def describe_halt(scope: str, reason: str = "") -> str:
    """Format a halt's scope and reason for display."""
    return describe_scope(scope) + (f" ({reason})" if reason else "")


DECISION: Final = "soma/decision/1"


@record(kw_only=True)
class Decision:
    """A steward's approval or denial of one request or proposal.

    A denial overrides an approval, and vetoes a proposal even after a successful vote.

    Attributes:
        scope: The requester's full address, or its cluster.
        subject: The hash of the request or proposal.
        until: The time at which an approval expires.
    """

    type: Literal["soma/decision/1"] = DECISION
    network: NetworkId
    generation: Seq | None = None
    decision: Literal["approve", "deny"]
    scope: Scope
    subject: Hash
    salt: Salt
    at: Millis
    until: Millis | None = None
    reason: Line = ""
    encrypted: EncryptedTexts | None = None

    def find_inconsistency(self) -> str | None:
        """Return an error message if a denial has an expiry time, or else None."""
        return (
            "only an approval can have an expiry time"
            if self.until is not None and self.decision == "deny"
            else None
        )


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
    """A short steward-signed proof that a document exists, which peers copy into heartbeats.

    Only stewards can sign one, so a head for a document that cannot be found proves that the
    document is being withheld.

    Attributes:
        document_type: The type of the document.
        number: Its version, or 0 if it is unversioned.
        hash: Its digest.
    """

    type: Literal["soma/head/1"] = HEAD
    network: NetworkId
    generation: Seq | None = None
    document_type: DocumentType
    scope: Scope
    number: Count
    hash: Hash
