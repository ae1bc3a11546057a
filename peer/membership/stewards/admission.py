"""Admit peers to a cluster and change their keys and roles by signing a new roster."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal

from peer.home import keys
from peer.home.effective_documents import apply_revocations
from peer.home.storage.paths import list_identities
from peer.home.validation import validate_name
from peer.membership.stewards.applicants import find_vouching_host, list_spare_cards
from peer.membership.stewards.catalog import DocumentCatalog
from peer.membership.stewards.describe import format_key_fingerprint
from peer.membership.stewards.known_admissions import iter_local_peers
from peer.membership.stewards.signing import (
    SigningSession,
    get_roster_and_draft,
)
from peer.membership.stewards.spare_keys import add_spare_key, require_upgraded_members
from peer.platform.shell import quote_argument
from peer.trust.policy import may_inherit_agent
from soma_protocol import limits, names
from soma_protocol.errors import (
    HumanNeededError,
    MissingError,
    NotFoundError,
    RuleError,
    UsageError,
)
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    AGENT_ROLE_PREFIX,
    COORDINATOR_ROLE_PREFIX,
    LINK_ROLE_PREFIX,
    SQUAD_ROLE_PREFIX,
    STEWARD_ROLE,
    Member,
    MemberKey,
    Roster,
    Ticket,
    scope_contains,
)
from soma_protocol.governance.terms import end_keys
from soma_protocol.governance.tickets import get_admitter_state
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.peer_documents import (
    Card,
    find_predecessor_key,
    verify_card,
)
from soma_protocol.records import record
from soma_protocol.signing import is_same_fingerprint
from soma_registry import peer_folder

# The steward's reason for replacing a member's key, or None if none was given.
KeyChange = Literal["rekey", "compromised", "reuse"] | None


@record
class AdmissionRequest:
    """A steward's request to admit one peer. `admit_peer` describes the fields."""

    name: str
    fingerprint: str | None
    confirm: Callable[[str], bool]
    confirm_similar_name: Callable[[str], bool]
    reuse: bool = False
    rekey: bool = False
    compromised: bool = False
    steward: bool = False
    new_agent_of: str = ""
    spare_on: str = ""


def fetch_applicant_card(signing: SigningSession, name: str) -> Card:
    """Read and verify the join request (card) that a peer published under `name`.

    Raises:
        UsageError: The name is invalid.
        NotFoundError: The card is missing or invalid.
    """
    validate_name(name, "peer")
    try:
        data = peer_folder.fetch_card(signing.share, name)
        return verify_card(data, signing.identity.network, name, signing.identity.cluster)
    except MissingError as error:
        share_path = quote_argument(signing.identity.share)
        cluster = signing.identity.cluster
        remedy = f"it must first run `peer join {share_path} --name {name}`"
        if set(signing.list_locations().values()) - {cluster}:
            remedy = f"if it joined another cluster, add --network DIR; otherwise {remedy}"
        raise NotFoundError(
            f"{name} has not asked to join in the shared folder of {cluster}; {remedy}"
        ) from error
    except RuleError as error:
        raise NotFoundError(
            f"the application of {name} is invalid ({error}); have it run `peer join` again"
        ) from error


def _find_card(signing: SigningSession, name: str, member: Member | None) -> Card:
    """Return a peer's card, or a stand-in for an invited member that has not published one yet."""
    try:
        return fetch_applicant_card(signing, name)
    except NotFoundError as error:
        if member is None or not member.active or not isinstance(error.__cause__, MissingError):
            raise
    key = next(entry.key for entry in member.keys if entry.state == "active")
    steward = signing.identity
    return Card(network=steward.network, name=name, cluster=steward.cluster, key=key, at=0)


def _choose_card(
    signing: SigningSession, roster: Roster, member: Member | None, request: AdmissionRequest
) -> Card:
    """Return the card that a request means: the peer's own, or that of an agent's spare key."""
    is_key_change = request.reuse or request.rekey or request.compromised
    card = _find_card(signing, request.name, None if is_key_change else member)
    if member is None or is_key_change:
        return card
    spares = list_spare_cards(signing.share, roster, member)
    if member.spare and request.fingerprint:  # The card of a listed key is deleted.
        spares += [replace(card, key=entry.key, is_spare=True) for entry in member.live_keys]
        spares = [each for each in spares if each.key != card.key]
    cards = [*spares, card] if member.get_key_state(card.key) else [card, *spares]
    if fingerprint := request.fingerprint:
        cards.sort(
            key=lambda each: not is_same_fingerprint(fingerprint, format_key_fingerprint(each.key))
        )
    return cards[0]


def admit_peer(
    signing: SigningSession,
    name: str,
    expected_fingerprint: str | None,
    *,
    reuse: bool,
    confirm: Callable[[str], bool],
    rekey: bool = False,
    compromised: bool = False,
    steward: bool = False,
    confirm_similar_name: Callable[[str], bool] = lambda other: True,
    new_agent_of: str = "",
    spare_on: str = "",
) -> tuple[Roster, bool]:
    """Add the key in a peer's join request (card) to the roster, after checking it is genuine.

    Without `expected_fingerprint`, the key must belong to this home, be accepted by `confirm`, or
    (with `rekey`) be endorsed by the member's current key. An agent gets the role that its host has
    vouched for, and needs no confirmation if that host is one of the steward's own machines.

    Args:
        signing: The steward's session.
        name: The peer's short name.
        expected_fingerprint: The key fingerprint obtained from the peer's owner, if any.
        reuse: The name passes to a different owner.
        confirm: Called with a key fingerprint to ask the user whether to admit it.
        rekey: The same owner has a new key. The old key is retired.
        compromised: The old key was stolen, so nothing that it signs counts any more.
        steward: Admit the peer as the mailbox of the steward with the same name.
        confirm_similar_name: Called with an existing name that looks like the new one, to ask the
            user whether to go ahead.
        new_agent_of: If given, the card must be that of a new agent of this host.
        spare_on: If given, the card must be that of a spare key on this machine.

    Returns:
        The resulting roster, and whether it changed.

    Raises:
        HumanNeededError: The fingerprint does not match or was not confirmed, or the card names a
            host that has not vouched for it.
        UsageError: The change is not allowed, or no steward has the mailbox's name.
    """
    request = AdmissionRequest(
        name,
        expected_fingerprint,
        confirm,
        confirm_similar_name,
        reuse=reuse,
        rekey=rekey,
        compromised=compromised,
        steward=steward,
        new_agent_of=new_agent_of,
        spare_on=spare_on,
    )
    (roster, _), changed = admit_peers(signing, [request])
    return roster, changed


def admit_peers(
    signing: SigningSession, requests: Sequence[AdmissionRequest]
) -> tuple[tuple[Roster, set[str]], bool]:
    """Do the same as `admit_peer` for several peers, with one roster. Any error admits none.

    Returns:
        The resulting roster with the names whose entries have changed, and whether any has.
    """
    # This rejects a shared folder of another network before a card is read.
    catalog = signing.load_catalog()
    current, draft = get_roster_and_draft(signing, catalog)
    changes: dict[str, Member] = {}
    for request in requests:
        members = {member.name: member for member in draft.members} | changes
        interim = replace(draft, members=tuple(members[name] for name in sorted(members)))
        changes |= _plan_admission(signing, catalog, interim, request)
    if not changes:
        signing.restore_missing()
        return (draft, set()), False
    return (sign_member_changes(signing, current, draft, changes), {*changes}), True


def _plan_admission(
    signing: SigningSession, catalog: DocumentCatalog, draft: Roster, request: AdmissionRequest
) -> dict[str, Member]:
    """Check one request, and return the roster entries that it changes."""
    name, expected_fingerprint = request.name, request.fingerprint
    reuse, compromised = request.reuse, request.compromised
    member = get_valid_member(catalog, draft, name)
    valid_roster = apply_revocations(catalog.trust, draft)
    card = _choose_card(signing, valid_roster, member, request)
    fingerprint = format_key_fingerprint(card.key)
    if expected_fingerprint is not None and not is_same_fingerprint(
        expected_fingerprint, fingerprint
    ):
        raise HumanNeededError(
            f"the application of {name} has the fingerprint {fingerprint}, not "
            f"{expected_fingerprint}; ask its owner for the correct one"
        )
    if draft.get_pool(name):
        raise UsageError(f"{name} is the name of a pool", "join under another name")
    if member is None:
        _check_name_distinct(name, draft, request.confirm_similar_name)
    if member and _is_settled(member, card, request):
        return {}
    host = _verify_host(valid_roster, card, request.new_agent_of)
    if request.spare_on and not (card.is_spare and host and host.name == request.spare_on):
        raise HumanNeededError(f"{request.spare_on} does not ask to be the standby of {name}")
    key_change = _classify_key_change(request, member, card, host)
    if expected_fingerprint is None and not _is_own_machine(signing, valid_roster, host):
        options = " --steward" * request.steward
        _check_key_confirmed(signing, member, card, key_change, request.confirm, options)
    if card.is_spare:
        _check_replacement_confirmed(member, fingerprint, request)
        updated = add_spare_key(valid_roster, member, card, host)
        require_upgraded_members(signing, valid_roster)
        return {name: updated}
    if host and member and card.predecessor and not (reuse or member.get_key_state(card.key)):
        updated = _move_agent(valid_roster, member, card, host, is_stolen=compromised)
    else:
        updated = apply_card(member, card, key_change)
    if host is not None:
        updated = _add_agent_role(valid_roster, updated, host)
    if request.steward:
        _check_steward_exists(catalog, signing.identity.cluster, name)
        updated = add_role(updated, STEWARD_ROLE)
    if updated == member:
        return {}
    return {name: updated} | _end_exposed_agents(draft, member, updated)


def _check_replacement_confirmed(
    agent: Member | None, fingerprint: str, request: AdmissionRequest
) -> None:
    """Let only a named key replace a spare, because any member can put back a withdrawn card."""
    if agent and agent.spare and not (request.fingerprint or request.confirm(fingerprint)):
        raise HumanNeededError(
            f"the key {fingerprint} would replace {agent.spare.host} as {agent.name}'s standby",
            "if you want that, add the --fingerprint that `peer agent move --standby` has printed",
        )


def _is_settled(member: Member, card: Card, request: AdmissionRequest) -> bool:
    """Return whether a request is for a key of an agent that is or was listed as its spare."""
    state = member.get_key_state(card.key)
    is_plain = not (request.reuse or request.rekey or request.compromised or request.steward)
    return bool(state and card.is_spare) or (state == "spare" and is_plain)


def _classify_key_change(
    request: AdmissionRequest, member: Member | None, card: Card, host: Member | None
) -> KeyChange:
    # A host replaces an agent that it has removed or lost by vouching for another key.
    is_replaced = host and member and member.host == host.name and _has_different_key(member, card)
    if request.reuse or is_replaced:
        return "reuse"
    if request.compromised or _reports_theft(member, card, rekey=request.rekey):
        return "compromised"
    return "rekey" if request.rekey else None


def _move_agent(
    roster: Roster, agent: Member, card: Card, host: Member, *, is_stolen: bool
) -> Member:
    """Return an agent with its card's key and new host, or raise `HumanNeededError` (HOSTED-11)."""
    if not may_inherit_agent(roster, agent.host, host.name):
        raise HumanNeededError(
            f"{host.name} asks to take over {agent.name}, which is not an agent of its user",
            "do not admit it",
        )
    if card.predecessor != agent.keys[-1].key:
        raise HumanNeededError(
            f"{agent.name} got another key after {host.name} asked to take it over",
            f"run `peer agent move {agent.name} DIR` there again",
        )
    if agent.spare and agent.spare.host == host.name:  # That machine has lost its spare key.
        agent = end_keys(agent, [agent.spare.key], "retired")
    left_keys = tuple(replace(entry, host=entry.host or agent.host) for entry in agent.keys)
    agent = replace(agent, keys=left_keys, roles=_list_agent_roles(agent, host))
    return _replace_key(agent, card, "compromised" if is_stolen else "rekey")


def _verify_host(roster: Roster, card: Card, new_agent_of: str) -> Member | None:
    """Return the host that a card names, if any. Raise `HumanNeededError` for a false claim."""
    host = find_vouching_host(roster, card)
    if card.host is not None and host is None:
        raise HumanNeededError(
            f"{card.name} claims to be an agent of {card.host.name}, but no such machine has "
            "vouched for its key",
            f"if it is genuine, run `peer agent add {card.name}` again on its machine",
        )
    if new_agent_of and (
        card.predecessor or card.is_spare or host is None or host.name != new_agent_of
    ):
        raise HumanNeededError(f"{card.name} does not ask to be a new agent of {new_agent_of}")
    return host


def _is_own_machine(signing: SigningSession, roster: Roster, host: Member | None) -> bool:
    """Return whether an agent's host, if there is one, belongs to the signing steward."""
    if host is None:
        return False
    owner = signing.identity.name
    return (roster.is_owner(owner) and owner in host.squads) or any(
        _is_local_key(signing, entry.key) for entry in host.keys if entry.state == "active"
    )


def _list_agent_roles(member: Member, host: Member) -> tuple[str, ...]:
    """Return a member's roles as an agent of `host`. Only an agent keeps its squads."""
    squads = member.memberships if member.host else ()
    return (AGENT_ROLE_PREFIX + host.name, *(SQUAD_ROLE_PREFIX + squad for squad in squads))


def _add_agent_role(roster: Roster, member: Member, host: Member) -> Member:
    """Return a member as an agent of `host`, or raise `UsageError` if it acts as a machine."""
    roles = _list_agent_roles(member, host)
    is_host = any(other.active and other.host == member.name for other in roster.members)
    if is_host or member.roles not in ((), roles):
        raise UsageError(
            f"{member.name} has another role, so it cannot be an agent of {host.name}",
            "add the agent under another name",
        )
    return replace(member, roles=roles)


def _end_exposed_agents(roster: Roster, before: Member | None, after: Member) -> dict[str, Member]:
    """End the keys of the agents on a member that has lost a key or its name (HOSTED-1)."""
    if before is None or (
        before.active and _list_compromised_keys(before) == _list_compromised_keys(after)
    ):
        return {}
    return {
        agent.name: end_keys(agent, keys, "compromised")
        for agent in roster.members
        if (keys := list_exposed_keys(agent, {after.name}))
    }


def list_exposed_keys(member: Member, machines: Collection[str]) -> list[str]:
    """Return the keys of an agent or a bridge that end with some machines (STANDBY-8).

    These are its keys on them, or all of its keys if it runs there and has no standby elsewhere.
    """
    has_refuge = member.spare is not None and member.spare.host not in machines
    return [
        entry.key
        for entry in member.keys
        if (entry.host or member.host) in machines or (member.host in machines and not has_refuge)
    ]


def _list_compromised_keys(member: Member) -> list[str]:
    return [entry.key for entry in member.keys if entry.state == "compromised"]


def _reports_theft(member: Member | None, card: Card, *, rekey: bool) -> bool:
    """Return whether a card that would retire a member's key reports it as stolen (CARD-5)."""
    if not (card.compromised and _has_different_key(member, card)):
        return False
    return rekey or _is_endorsed_by_active_key(member, card)


def link_cluster(
    signing: SigningSession,
    bridge: Member | None,
    cluster: str,
    root: str,
    endorsement: bool | None,
) -> None:
    """Sign a roster that pins another cluster's root, and admits a bridge from it. Idempotent.

    Args:
        signing: The steward's session.
        bridge: A new or existing member in the steward's own home, or None to change only the link.
        cluster: The other cluster.
        root: Its root fingerprint.
        endorsement: See `LinkedCluster.requires_endorsement`. None keeps the earlier choice.

    Raises:
        HumanNeededError: The roster pins another root for that cluster, or another key for the
            bridge.
    """

    def attempt() -> tuple[None, bool]:
        catalog = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, catalog)
        check_same_root(draft, cluster, root)
        updated = draft.with_link(cluster, root, endorsement)
        changed = {}
        if bridge is not None:
            member = get_valid_member(catalog, draft, bridge.name) or bridge
            if member.get_key_state(bridge.keys[0].key) != "active":
                raise HumanNeededError(f"{bridge.name} has no valid key", "leave out --as")
            changed[bridge.name] = add_role(member, make_link_role(cluster, draft.cluster))
        if updated == draft and set(changed.values()) <= set(draft.members):
            signing.restore_missing()
            return None, False
        sign_member_changes(signing, current, updated, changed)
        return None, True

    signing.retry_on_conflict(attempt)


def check_same_root(roster: Roster, cluster: str, root: str) -> None:
    """Raise `HumanNeededError` if a roster pins another root fingerprint for a cluster."""
    if roster.get_linked_root(cluster) not in (None, root):
        raise HumanNeededError(
            f"{roster.cluster} is already linked with a cluster named {cluster} that has another "
            "root",
            f"if this one is genuine, a steward of {roster.cluster} first runs `peer network link "
            f"remove {cluster}`",
        )


def unlink_cluster(signing: SigningSession, cluster: str) -> tuple[list[str], bool]:
    """Sign a roster in which no member or ticket may forward knowledge from `cluster` any more.

    Returns:
        The names of the members that lost the role and of the tickets, and whether there were any.
    """
    role = make_link_role(cluster, signing.identity.cluster)
    return change_roles(signing, lambda member: remove_role(member, role), unlinked=cluster)


def change_roles(
    signing: SigningSession, change: Callable[[Member], Member], *, unlinked: str = ""
) -> tuple[list[str], bool]:
    """Apply `change` to every member and invitation, and sign; return the names and a flag."""
    catalog = signing.load_catalog()
    current, draft = get_roster_and_draft(signing, catalog)
    members = tuple(map(change, draft.members))
    tickets = tuple(
        replace(ticket, roles=change(Member(name=ticket.name, keys=(), roles=ticket.roles)).roles)
        if ticket.purpose == "machine"
        else ticket
        for ticket in draft.tickets or ()
        if not (unlinked and ticket.link == unlinked)
    )
    changed = {member.name for member in set(members).difference(draft.members)}
    changed |= {ticket.name for ticket in set(draft.tickets or ()).difference(tickets)}
    if changed:
        sign_next_roster(
            signing,
            current,
            draft,
            members=members,
            tickets=tickets or None,
            linked=tuple(link for link in draft.linked or () if link.cluster != unlinked) or None,
            unlinked=tuple(sorted({*(draft.unlinked or ()), unlinked} - {""})) or None,
        )
    else:
        signing.restore_missing()
    return sorted(changed), bool(changed)


def get_valid_member(catalog: DocumentCatalog, roster: Roster, name: str) -> Member | None:
    """Return a roster entry with its revoked keys marked as compromised, or None.

    Args:
        catalog: The verified documents, which include the revocations.
        roster: The roster to search.
        name: The member's short name.
    """
    return apply_revocations(catalog.trust, roster).get_member(name)


def sign_member_changes(
    signing: SigningSession,
    current: StewardDocument,
    draft: Roster,
    changed: Mapping[str, Member | None],
) -> Roster:
    """Sign and return the next roster, with some members added, replaced or removed.

    Args:
        signing: The steward's session.
        current: The effective roster document.
        draft: The roster to start from.
        changed: The new entry for each name, or None to remove the member.
    """
    members = {member.name: member for member in draft.members if member.name not in changed}
    members |= {name: member for name, member in changed.items() if member is not None}
    return sign_next_roster(
        signing, current, draft, members=tuple(member for _, member in sorted(members.items()))
    )


def absorb_admissions(signing: SigningSession) -> None:
    """Sign a roster that lists the peers that have joined by invitation, if there are any."""

    def attempt() -> tuple[None, bool]:
        catalog = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, catalog)
        if (current.type, current.scope) in catalog.effective.unauthorized:
            return None, False  # A revoked steward's members must not gain another signature.
        has_joiners = catalog.apply_admissions(current.body) != current.body
        if has_joiners:
            sign_next_roster(signing, current, draft)
        return None, has_joiners

    signing.retry_on_conflict(attempt)


def sign_next_roster(
    signing: SigningSession, current: StewardDocument, draft: Roster, **changes: Any
) -> Roster:
    """Sign and return the result of `build_next_roster`, which describes the arguments."""
    body = build_next_roster(signing, current, draft, **changes)
    signing.sign(body)
    return body


def build_next_roster(
    signing: SigningSession, current: StewardDocument, draft: Roster, **changes: Any
) -> Roster:
    """Return the unsigned roster version that follows `current`.

    Args:
        signing: The steward's session.
        current: The effective roster document.
        draft: The roster to start from.
        **changes: Roster fields to replace.

    Raises:
        UsageError: The current roster has fields that this release does not know.
    """
    if verify.has_unknown_fields(current):
        raise UsageError(
            "the roster was written by a newer release; upgrade soma-network before changing it"
        )
    version, prev = signing.get_next_version(current)
    roster = replace(draft, version=version, prev=prev, at=signing.clock.wall_ms(), **changes)
    return replace(roster, tickets=_list_usable_tickets(signing, roster) or None)


def _list_usable_tickets(signing: SigningSession, roster: Roster) -> tuple[Ticket, ...]:
    """Return the tickets that a new roster keeps open.

    An expired invitation is closed only in its admitter's home. Elsewhere, its admission may merely
    not have arrived, and closing it would remove a member.
    """
    if not roster.tickets:
        return ()
    trust = signing.load_catalog().trust
    local_keys = {identity.key for identity, _ in iter_local_peers(signing.home, roster)}
    active_names = {member.name for member in roster.members if member.active}
    return tuple(
        ticket
        for ticket in roster.tickets
        if ticket.name not in active_names
        and (ticket.pool or get_admitter_state(ticket, roster, trust) == "active")
        and (roster.at < ticket.until or not (ticket.pool or ticket.admitter_key in local_keys))
    )


def _check_name_distinct(
    name: str, roster: Roster, confirm_similar_name: Callable[[str], bool]
) -> None:
    """Raise HumanNeededError if the user rejects a name that looks like an existing member's."""
    for member in roster.members:
        if names.are_confusable(name, member.name) and not confirm_similar_name(member.name):
            raise HumanNeededError(
                f"{name} was not admitted because it looks like {member.name}; join with a "
                "different name"
            )


def _is_local_key(signing: SigningSession, key: str) -> bool:
    """Return whether a key belongs to a peer of this network in the steward's own home."""
    network = signing.identity.network
    return any(
        key == identity.key or key in keys.list_public_keys(folder)
        for folder, identity in list_identities(signing.home, "peers")
        if identity.network == network
    )


def _check_key_confirmed(
    signing: SigningSession,
    member: Member | None,
    card: Card,
    key_change: KeyChange,
    confirm: Callable[[str], bool],
    extra_options: str,
) -> None:
    """Raise HumanNeededError unless the card's key is local, endorsed or confirmed by the user."""
    if key_change != "reuse" and member is not None and member.get_key_state(card.key) == "active":
        return  # The key is already admitted.
    endorsed = key_change in (None, "rekey") and _is_endorsed_by_active_key(member, card)
    if _is_local_key(signing, card.key) or (endorsed and key_change == "rekey"):
        return
    fingerprint = format_key_fingerprint(card.key)
    if not confirm(fingerprint):
        if key_change is None and not endorsed and _has_different_key(member, card):
            raise HumanNeededError(_describe_key_conflict(card))
        raise _make_unconfirmed_error(
            card.name,
            fingerprint,
            endorsed,
            f"{extra_options} --{key_change}" if key_change else extra_options,
        )


def _has_different_key(member: Member | None, card: Card) -> bool:
    """Return whether an active member has the card's name but has never had its key."""
    return member is not None and member.active and member.get_key_state(card.key) is None


def _describe_key_conflict(card: Card) -> str:
    """Explain that the name has another key, and give the command for each possible cause."""
    name = card.name
    fingerprint = format_key_fingerprint(card.key)
    return (
        f"{name} is already admitted with a key other than {fingerprint}; ask its owner why. If "
        f"its home was lost, run `peer member admit {name} --rekey --fingerprint {fingerprint}`; "
        "if this is a different peer, use --reuse instead of --rekey"
    )


def _is_endorsed_by_active_key(member: Member | None, card: Card) -> bool:
    """Return whether the member's active key has signed the card's key as its successor."""
    predecessor = find_predecessor_key(card)
    return (
        predecessor is not None
        and member is not None
        and member.get_key_state(predecessor) == "active"
    )


def _make_unconfirmed_error(
    name: str, fingerprint: str, endorsed: bool, options: str
) -> HumanNeededError:
    """Build the error that tells the steward how to confirm a key."""
    if endorsed:
        return HumanNeededError(
            f"{name} has requested the new key {fingerprint}, endorsed by its current key; if its "
            f"owner intended this, run `peer member admit {name} --rekey`"
        )
    return HumanNeededError(
        f"the key of {name} is not from this home; confirm the fingerprint {fingerprint} with its "
        f"owner, then run `peer member admit {name}{options} --fingerprint {fingerprint}`"
    )


def apply_card(member: Member | None, card: Card, key_change: KeyChange) -> Member:
    """Return a roster entry in which the key from a peer's join request (card) is active.

    Args:
        member: The existing entry, or None for a new member.
        card: The peer's verified card.
        key_change: Why the key is replaced, which decides the fate of the old keys and roles.

    Raises:
        UsageError: The name has another active key and no reason was given, the card's key was
            retired or revoked, or the member has had too many keys.
    """
    if member is None:
        return Member(name=card.name, keys=(_make_member_key(card),))
    if member.get_key_state(card.key) == "active":
        updated = compromise_former_keys(member) if key_change == "compromised" else member
        return _update_encryption_key(updated, card)
    if key_change is None and _is_endorsed_by_active_key(member, card):
        key_change = "rekey"
    return _replace_key(member, card, key_change)


def compromise_former_keys(member: Member) -> Member:
    """Return the member with all of its inactive keys marked as compromised.

    Raises:
        UsageError: The member has only ever had one key.
    """
    if len(member.keys) == 1:
        raise UsageError(
            f"{member.name} has no earlier key to mark as compromised; have it ask for a new key "
            f"with `peer join --rekey --as {member.name} --compromised`"
        )
    entries = [
        entry if entry.state == "active" else replace(entry, state="compromised")
        for entry in member.keys
    ]
    return replace(member, keys=tuple(entries))


def _update_encryption_key(member: Member, card: Card) -> Member:
    """Return the member with the encryption key from its card, which its admitted key signed."""
    if card.encryption is None:
        return member
    entries = [
        replace(entry, encryption=card.encryption) if entry.key == card.key else entry
        for entry in member.keys
    ]
    return replace(member, keys=tuple(entries))


def _make_member_key(card: Card) -> MemberKey:
    """Return an active roster key with the card's signing and encryption keys."""
    return MemberKey(key=card.key, encryption=card.encryption)


def _replace_key(member: Member, card: Card, change: KeyChange) -> Member:
    """Return the member with the card's key active and the old keys retired or compromised."""
    name = card.name
    if change is None and member.active:
        raise UsageError(_describe_key_conflict(card))
    if member.get_key_state(card.key) is not None:
        raise UsageError(
            f"the key of {name} was retired or revoked and cannot be reused; run `peer join "
            f"--rekey --as {name}`, then `peer member admit {name} --rekey`"
        )
    if len(member.keys) >= limits.member_keys_max:
        raise UsageError(
            f"{name} has reached the limit of {len(member.keys)} keys; have it join under another "
            "name"
        )
    if change == "rekey":
        # Earlier signatures stay valid, but only the new key is active.
        old_keys = [
            replace(entry, state="retired") if entry.state == "active" else entry
            for entry in member.keys
        ]
    else:
        # A holder of the old keys must not be able to pose as the new owner.
        old_keys = [replace(entry, state="compromised") for entry in member.keys]
    if change in (None, "reuse"):  # A new owner does not inherit the previous owner's roles.
        member = replace(member, roles=(), reuse_count=member.reuse_count + 1)
    elif not member.active:  # Revocation ended its coordinator roles; a new key does not undo that.
        roles = [role for role in member.roles if not role.startswith(COORDINATOR_ROLE_PREFIX)]
        member = replace(member, roles=tuple(roles))
    new_key = _make_member_key(card)
    if any(entry.state == "spare" for entry in old_keys):  # An earlier term must not displace it.
        new_key = replace(new_key, term=member.term + 1)
    return replace(member, keys=(*old_keys, new_key))


def add_role(member: Member, role: str) -> Member:
    """Return a copy of a roster entry with a role added.

    Raises:
        UsageError: The role is not for an agent (HOSTED-1), or the member would have too many.
    """
    if member.host and not role.startswith(SQUAD_ROLE_PREFIX):
        raise UsageError(
            f"{member.name} is an agent, and only a machine can have the role {role}",
            f"name {member.host} instead",
        )
    roles = tuple(dict.fromkeys((*member.roles, role)))
    if len(roles) > limits.member_roles_max:
        raise UsageError(
            f"{member.name} has reached the limit of {len(member.roles)} roles; give the role to "
            "another peer"
        )
    return replace(member, roles=roles)


def remove_role(member: Member, role: str) -> Member:
    """Return a copy of a roster entry with a role removed."""
    return replace(member, roles=tuple(existing for existing in member.roles if existing != role))


def make_link_role(cluster: str, local_cluster: str) -> str:
    """Return the roster role that lets a member forward knowledge from `cluster`.

    Raises:
        UsageError: The cluster name is invalid, too long, or the same as `local_cluster`.
    """
    try:
        names.check_cluster(cluster)
    except RuleError as error:
        raise UsageError(f"invalid cluster name {cluster!r}: {error.reason}") from error
    if cluster == local_cluster:
        raise UsageError(
            f"{cluster} is the local cluster; specify the cluster to link to. If that has the same "
            "name, recreate one of them with `peer init DIR --cluster NAME`"
        )
    if len(role := LINK_ROLE_PREFIX + cluster) > limits.word_chars_max:
        max_chars = limits.word_chars_max - len(LINK_ROLE_PREFIX)
        raise UsageError(
            f"{cluster} cannot be linked: its name is longer than {max_chars} characters"
        )
    return role


def _check_steward_exists(catalog: DocumentCatalog, cluster: str, name: str) -> None:
    """Raise UsageError unless the root or an effective delegation names this steward."""
    if name not in _list_steward_names(catalog, cluster):
        raise UsageError(
            f"there is no steward named {name}; a peer admitted with --steward must have the name "
            "of a steward listed by `peer network show`"
        )


def _list_steward_names(catalog: DocumentCatalog, cluster: str) -> set[str]:
    """Return the names of the stewards whose authority covers a cluster."""
    keys = [
        key
        for grant in catalog.trust.grants
        if scope_contains(grant.scope, cluster)
        for key in grant.keys
        if not (grant.is_delegated and catalog.trust.is_revoked(key, cluster))
    ]
    return {catalog.trust.get_steward_name(key) for key in keys}
