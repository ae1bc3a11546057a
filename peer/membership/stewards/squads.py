"""Change the members and the coordinator of a squad by signing a new roster.

A squad exists only as roles in the roster: `squad/NAME` for each member, and `coordinator/NAME` for
one of them. The coordinator role counts only for an active member of the squad, so a revocation
ends it without a new roster. Whenever the role is given, it is taken from every other entry. An
agent can be a member, but not the coordinator.

A user's own machines are the squad that is named after the user's mailbox, which then has the role
`owner`. Without that role, a squad and a member with the same name are unrelated.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from peer.home.effective_documents import apply_revocations
from peer.home.validation import validate_name
from peer.membership.stewards.admission import add_role, change_roles, remove_role
from peer.membership.stewards.signing import SigningSession, get_roster_and_draft
from soma_protocol.errors import NotFoundError, RuleError, UsageError
from soma_protocol.governance.documents import (
    COORDINATOR_ROLE_PREFIX,
    OWNER_ROLE,
    SQUAD_ROLE_PREFIX,
    STEWARD_ROLE,
    Member,
    MemberKey,
    Roster,
)
from soma_protocol.governance.tickets import build_invited_member
from soma_protocol.peer_documents import Heartbeat, verify_heartbeat
from soma_protocol.records import replace
from soma_registry import peer_folder


def load_draft_roster(signing: SigningSession) -> Roster:
    """Return the roster on which the steward's next change builds, with revocations applied."""
    catalog = signing.load_catalog()
    return apply_revocations(catalog.trust, get_roster_and_draft(signing, catalog)[1])


def include_invited(roster: Roster) -> Roster:
    """Predict the members and roles once every open invitation is used. Never sign the result."""
    members = {member.name: member for member in roster.members}
    for ticket in roster.invitations:
        placeholder = MemberKey(key=ticket.key)
        members[ticket.name] = build_invited_member(ticket, [placeholder], members.values())
    return replace(
        roster,
        members=tuple(members[name] for name in sorted(members)),
        tickets=roster.pools or None,
    )


def describe_squads(roster: Roster) -> dict[str, dict[str, Any]]:
    """Map each squad's name to the short names of its active `members` and its `coordinator`.

    Args:
        roster: A roster with revocations applied.
    """
    names_by_squad: dict[str, list[str]] = {}
    for member in roster.members:
        for squad in member.memberships if member.active else ():
            names_by_squad.setdefault(squad, []).append(member.name)
    return {
        squad: {"members": member_names, "coordinator": roster.get_squad_coordinator(squad)}
        for squad, member_names in sorted(names_by_squad.items())
    }


def update_squad(
    signing: SigningSession,
    squad: str,
    member_names: Collection[str],
    *,
    add: bool,
    coordinator: str = "",
) -> tuple[list[str], bool]:
    """Sign a roster that adds members to a squad or removes them from it.

    Args:
        signing: The steward's session.
        squad: The squad's name.
        member_names: The short names of the members.
        add: True to add them, False to remove them. A removed coordinator loses that role too.
        coordinator: One of the added members, which becomes the only coordinator.

    Returns:
        The names of the members whose roles changed, and whether there were any.

    Raises:
        NotFoundError: A peer to add is not an active member.
    """
    validate_name(squad, "squad")
    roster = include_invited(load_draft_roster(signing))
    members = describe_squads(roster).get(squad, {}).get("members", ())
    if add and set(member_names).difference(members):
        check_not_reserved(roster, squad)
    active_names = {member.name for member in roster.members if member.active}
    if add and (unknown := sorted({*member_names} - active_names)):
        raise NotFoundError(
            f"{unknown[0]} is not a member of this cluster; list the members with `peer network "
            "show`"
        )

    def change_member(member: Member) -> Member:
        if coordinator:
            member = _assign_coordinator_role(member, squad, coordinator)
        if member.name not in member_names:
            return member
        if add:
            return add_role(member, SQUAD_ROLE_PREFIX + squad)
        member = remove_role(member, COORDINATOR_ROLE_PREFIX + squad)
        return remove_role(member, SQUAD_ROLE_PREFIX + squad)

    return change_roles(signing, change_member)


def enrol_invited_member(
    draft: Roster, valid_roster: Roster, invited: Member, squad: str, steward_name: str
) -> dict[str, Member]:
    """Return the roster entries that change when a peer is invited to a squad.

    The invited peer and the steward's mailbox join the squad. If the squad has no coordinator, the
    invited peer becomes its coordinator.

    Args:
        draft: The roster being edited.
        valid_roster: The same roster with revocations applied.
        invited: The entry of the invited peer.
        squad: The squad's name.
        steward_name: The name of the inviting steward, which is also the name of its mailbox.
    """
    coordinator = valid_roster.get_squad_coordinator(squad) or invited.name
    changed = {}
    for member in (*(entry for entry in draft.members if entry.name != invited.name), invited):
        updated = _assign_coordinator_role(member, squad, coordinator)
        if member is invited or (member.name == steward_name and STEWARD_ROLE in member.roles):
            updated = add_role(updated, SQUAD_ROLE_PREFIX + squad)
        if updated != member:
            changed[member.name] = updated
    return changed


def check_not_reserved(roster: Roster, squad: str) -> None:
    """Raise UsageError if a squad's name stands for a steward's own machines, now or later."""
    member = roster.get_member(squad)
    is_steward = member is not None and STEWARD_ROLE in member.roles
    if roster.is_owner(squad) or (is_steward and squad not in describe_squads(roster)):
        raise UsageError(
            f"the name {squad} is reserved for {squad}'s own machines; choose another, or add a "
            "machine of yours with `peer member invite NAME --mine`"
        )


def enrol_own_machine(
    draft: Roster, valid_roster: Roster, machine: Member, owner: str
) -> dict[str, Member]:
    """Return the roster entries that change when a steward adds one of their own machines.

    Args:
        draft: The roster being edited.
        valid_roster: The same roster with revocations applied.
        machine: The machine's entry.
        owner: The name of the steward and of the steward's mailbox.

    Raises:
        UsageError: The steward has no mailbox, an ordinary squad has the steward's name, or the
            machine is another user's.
    """
    mailbox = draft.get_member(owner)
    if mailbox is None or STEWARD_ROLE not in mailbox.roles:
        raise UsageError(
            f"this machine is not a member yet; run `peer join DIR --name {owner}` and `peer "
            f"member admit {owner} --steward`"
        )
    if not draft.is_owner(owner) and (squad := describe_squads(valid_roster).get(owner)):
        raise UsageError(
            f"the members of the squad {owner} would count as your machines; first run `peer squad "
            f"remove {owner} {' '.join(squad['members'])}`"
        )
    is_other_steward = STEWARD_ROLE in machine.roles and machine.name != owner
    if is_other_steward or any(map(draft.is_owner, {*machine.squads} - {owner})):
        raise UsageError(f"{machine.name} already has an owner; name another member")
    changed = enrol_invited_member(draft, valid_roster, machine, owner, owner)
    return changed | {owner: add_role(changed.get(owner, mailbox), OWNER_ROLE)}


def read_member_heartbeat(signing: SigningSession, name: str) -> Heartbeat | None:
    """Return a member's heartbeat, or None if it has no valid one."""
    roster = load_draft_roster(signing)
    member = roster.get_member(name)
    [data] = peer_folder.fetch_heartbeats(signing.share, [name], [None])
    if member is None or not isinstance(data, bytes):
        return None
    try:
        heartbeat = verify_heartbeat(data, roster.network, f"{name}@{roster.cluster}")
    except RuleError:
        return None
    # A peer signs with its former key until its first tick after that key was replaced.
    is_known_key = member.get_key_state(heartbeat.key) is not None
    return heartbeat if is_known_key else None


def _assign_coordinator_role(member: Member, squad: str, coordinator: str) -> Member:
    """Return an entry that has a squad's coordinator role only if it is named `coordinator`."""
    change = add_role if member.name == coordinator else remove_role
    return change(member, COORDINATOR_ROLE_PREFIX + squad)
