"""List the recipients that `peer send` accepts, for the forms of messages."""

from __future__ import annotations

from peer.agents.requests.records import list_own_agents
from peer.bus.delivery.cross_cluster import rank_bridges
from peer.bus.mail.recipients import find_bridged_cluster, resolve_recipient
from peer.bus.mail.send import check_may_send
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.governance.remote_members import get_remote_member, get_remote_roster
from peer.trust.governance.squads import is_squad_address, list_squad_addressees
from peer.trust.members import has_left
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.governance.documents import Member
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL

MAX_LINKED_CLUSTERS = 20  # The members of any other are reached by their address.


def find_sending_obstacle(host: LocalPeer) -> str:
    """Return why this machine can send nothing, or ""."""
    try:
        check_may_send(host)
    except HumanNeededError as error:
        return str(error)
    return ""


def find_refusal(host: LocalPeer, name: str) -> str:
    """Return why the user cannot write to a peer or to `all`, or "" if they can."""
    try:
        address = resolve_recipient(host, get_authorization(host), name)
    except (NotFoundError, UsageError) as error:
        return error.problem
    return _find_refusal(host, address, get_remote_member(host, address) if "@" in name else None)


def _find_refusal(host: LocalPeer, address: str, remote_member: Member | None) -> str:
    if address != ALL:
        name = host.short_name(address)
        if has_left(host, address) or (remote_member and not remote_member.active):
            return f"{name} has left the network"
        if get_worker_pool(address):
            return f"{name} is a pool worker, which exchanges nothing but tasks"
    decisions = [
        evaluate_policy(host, kind, address, by_user=True) for kind in ("note", "question")
    ]
    return decisions[0].rule if all(each.verdict == "forbidden" for each in decisions) else ""


def group_recipients(host: LocalPeer) -> dict[str, list[str]]:
    """Return the names to which the user can write, by the label of their group."""
    authorization, own_agents = get_authorization(host), list_own_agents(host)
    members = authorization.roster.members if authorization.roster else ()
    names = sorted(
        member.name
        for member in members
        if not (find_bridged_cluster(member) or find_refusal(host, member.name))
    )
    agents = [name for name in names if authorization.get_host(name)]
    addresses = set(map(host.full_address, names))
    squads = {squad for member in members for squad in member.memberships}
    groups = {
        "Your agents": [name for name in agents if name in own_agents],
        "People and machines": [name for name in names if name not in agents],
        "Other agents": [name for name in agents if name not in own_agents],
        "Squads": sorted(
            squad
            for squad in squads
            if is_squad_address(host, squad)
            and addresses.intersection(list_squad_addressees(host, squad))
        ),
        **_group_linked_members(host),
        "Everyone in this cluster": [ALL] if names and not find_refusal(host, ALL) else [],
    }
    return {label: group for label, group in groups.items() if group}


def _group_linked_members(host: LocalPeer) -> dict[str, list[str]]:
    clusters = sorted(host.home.state.list_suffixes(state_keys.REMOTE_ROSTER))
    groups = {}
    for cluster in clusters[:MAX_LINKED_CLUSTERS]:
        roster = get_remote_roster(host, cluster)
        if roster and rank_bridges(host, f"{host.name}@{cluster}"):
            members = {f"{member.name}@{cluster}": member for member in roster.members}
            groups[f"Linked cluster {cluster}"] = sorted(
                address
                for address, member in members.items()
                if not (find_bridged_cluster(member) or _find_refusal(host, address, member))
            )
    return groups
