"""List the peers that have joined and are waiting for a steward to admit them.

An applicant is a card in the shared folder whose key is not in the roster. Anyone with write access
can apply under any name, so each applicant is listed with a fingerprint to confirm with its owner,
and the number of cards examined is limited.
"""

from __future__ import annotations

from contextlib import suppress

from peer.home.storage.paths import Identity
from peer.membership.stewards.describe import format_key_fingerprint
from peer.trust.policy import list_sibling_machines, may_inherit_agent
from soma_protocol import canonical, limits
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    MissingError,
    RuleError,
)
from soma_protocol.governance.documents import (
    Member,
    MemberKey,
    Roster,
)
from soma_protocol.governance.verify_tickets import verify_term
from soma_protocol.names import check_name
from soma_protocol.peer_documents import (
    Card,
    is_endorsed_by_host,
    verify_card,
)
from soma_protocol.records import record, replace
from soma_registry import layout, ticket_files
from soma_registry.interface import Share

MAX_SCANNED_NAMES = 5_000
MAX_APPLICANTS = 50


@record
class Applicant:
    """A peer that is waiting to be admitted.

    Attributes:
        name: The name that it applied under.
        fingerprint: The fingerprint of its key.
        member: Whether the roster already lists this name with a different key.
        at: The time on its card, in milliseconds since the Unix epoch.
        host: The member that has vouched for it as its agent, or "".
        is_moving: Whether that member asks to take over an existing agent.
        is_spare: Whether that member asks to be the standby of an existing agent.
    """

    name: str
    fingerprint: str
    member: bool
    at: int
    host: str = ""
    is_moving: bool = False
    is_spare: bool = False

    @property
    def command(self) -> str:
        """The command that admits this peer, once its owner has confirmed the fingerprint."""
        rekey_option = " --rekey" if self.member and not self.host else ""
        return f"peer member admit {self.name}{rekey_option} --fingerprint {self.fingerprint}"


def list_applicants(share: Share, identity: Identity, roster: Roster) -> list[Applicant]:
    """Return up to `MAX_APPLICANTS` peers that are waiting for admission, sorted by name.

    Args:
        share: The shared folder.
        identity: A local identity, which gives the network and cluster.
        roster: The cluster's effective roster.

    Raises:
        ShareError: The shared folder cannot be read.
    """
    keys_by_name = {member.name: {key.key for key in member.keys} for member in roster.members}
    try:
        names = [
            name
            for name in share.list_names(layout.PEERS, MAX_SCANNED_NAMES)
            if _is_valid_name(name)
        ]
    except MissingError:
        return []
    cards = share.read_many([layout.card_path(name) for name in names], limits.document_bytes_max)
    applicants: list[Applicant] = []
    for name, data in zip(names, cards, strict=True):
        if not isinstance(data, bytes) or _read_unverified_key(data) in keys_by_name.get(name, ()):
            continue
        try:
            card = verify_card(data, identity.network, name, identity.cluster)
        except RuleError:
            continue  # An invalid card cannot be admitted.
        host = find_vouching_host(roster, card)
        fingerprint = format_key_fingerprint(card.key)
        origin = (host.name if host else "", bool(host and card.predecessor))
        applicants.append(Applicant(name, fingerprint, name in keys_by_name, card.at, *origin))
        if len(applicants) == MAX_APPLICANTS:
            break
    applicants += _list_spare_applicants(share, roster)
    return sorted(applicants, key=lambda applicant: applicant.name)[:MAX_APPLICANTS]


def _list_spare_applicants(share: Share, roster: Roster) -> list[Applicant]:
    agents = {member.name: member for member in roster.members if member.host and member.active}
    hosts = {agent.host for agent in agents.values()}
    machines = {each.name for host in hosts for each in list_sibling_machines(roster, host)}
    applicants = []
    for machine in sorted(machines):
        files: list[str] = []
        with suppress(MissingError, *INVALID_FILE_ERRORS):
            files += share.list_names(layout.spares_folder(machine), limits.members_max)
        for name in (name for name in agents if f"{name}.json" in files):
            if card := find_spare_card(share, roster, agents[name], machine):
                fingerprint = format_key_fingerprint(card.key)
                applicants.append(
                    Applicant(name, fingerprint, True, card.at, machine, is_spare=True)
                )
    return applicants


def list_spare_cards(share: Share, roster: Roster, agent: Member) -> list[Card]:
    """Return the cards of the unlisted keys that ask to be an agent's spare, newest first."""
    machines = list_sibling_machines(roster, agent.host)
    cards = (find_spare_card(share, roster, agent, machine.name) for machine in machines)
    return sorted(filter(None, cards), key=lambda card: -card.at)


def find_spare_card(share: Share, roster: Roster, agent: Member, machine: str) -> Card | None:
    """Return the valid card of an unlisted spare key that a machine vouches for, or None."""
    if not (agent.active and may_inherit_agent(roster, agent.host, machine)):
        return None
    with suppress(MissingError, RuleError, *INVALID_FILE_ERRORS):
        data = share.read(layout.spare_card_path(machine, agent.name), limits.document_bytes_max)
        card = verify_card(data, roster.network, agent.name, roster.cluster)
        host = find_vouching_host(roster, card)
        is_new = card.is_spare and agent.get_key_state(card.key) is None
        if is_new and host and host.name == machine != agent.host:
            return None if _has_resigned(share, roster, agent, card.key) else card
    return None


def _has_resigned(share: Share, roster: Roster, agent: Member, key: str) -> bool:
    """Return whether an unlisted key has withdrawn its card, which any member could put back."""
    listed = replace(agent, keys=(MemberKey(key=key, state="active"),))
    for path in ticket_files.list_term_paths(share, {key: 1}):
        with suppress(RuleError):
            data = ticket_files.fetch_file(share, path) or b""
            if verify_term(data, replace(roster, members=(listed,))).resigns:
                return True
    return False


def _is_valid_name(name: str) -> bool:
    """Return whether a directory name is a valid peer name."""
    try:
        return bool(check_name(name))
    except RuleError:
        return False


def _read_unverified_key(data: bytes) -> object:
    """Return the key that a card claims, without verifying it, or None if it is malformed."""
    try:
        return canonical.decode(data)["signed"]["key"]
    except RuleError, KeyError, TypeError:
        return None


def find_vouching_host(roster: Roster, card: Card) -> Member | None:
    """Return the machine whose active key has vouched for a card's peer as its agent (CARD-6).

    Args:
        roster: A roster with revocations applied.
        card: A verified card.
    """
    host = roster.get_member(card.host.name) if card.host else None
    if host is None or host.host or host.pool or host.name == card.name:
        return None
    active_keys = (entry.key for entry in host.keys if entry.state == "active")
    return host if any(is_endorsed_by_host(card, key) for key in active_keys) else None
