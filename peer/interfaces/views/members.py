"""The members as `peer member list` and the dashboard show them."""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.teammates.models import TeamAlert, Teammate, TopicRecord
from peer.agents.teammates.query import describe_members
from peer.agents.teammates.team import open_team
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.views.action_items import find_outage
from peer.interfaces.views.models import Neighbour
from peer.trust.governance.authorization import get_authorization
from soma_protocol.records import record


@record
class Member(Neighbour):
    """A member with its liveness. The further fields are those of `Teammate`.

    Attributes:
        activity: Its `Teammate.state`, which for a live agent is `idle`, `busy` or `paused`.
    """

    kind: str = "machine"
    machine: str = ""
    is_local: bool = False
    role: str = ""
    is_lead: bool = False
    activity: str = ""
    reason: str = ""
    alerts: Sequence[TeamAlert] = ()
    omitted_alerts: int = 0
    record: Sequence[TopicRecord] = ()


def list_members(peer: LocalPeer) -> list[Member]:
    """Return the other members, then the stewards' machines, and then the local machine."""
    authorization = get_authorization(peer)
    names = [*authorization.other_members, *authorization.mailboxes]
    names += [] if authorization.get_host(peer.name) else [peer.name]
    is_cut_off = find_outage(peer) is not None
    members = []
    with open_team(peer, is_for_model=bool(get_agent_name(peer.caller))) as team:
        names = [name for name in names if not team.is_confined or team.is_trusted(name)]
        for row in describe_members(team, names):
            liveness = team.observer.assess(row.name).liveness
            if team.is_confined:
                liveness = liveness | {"phi": 0.0, "last_seen_s": None, "lifecycle": "idle"}
            # Without the shared folder, no other machine is known to be alive.
            is_unknown = is_cut_off and liveness["state"] == "alive" and not row.is_local
            members.append(
                Member(
                    name=row.name,
                    state="unknown" if is_unknown else liveness["state"],
                    phi=liveness["phi"],
                    last_seen_s=liveness["last_seen_s"],
                    lifecycle=liveness["lifecycle"],
                    left=liveness["left"],
                    reputation=team.get_reputation(row.name),
                    activity="unknown" if is_unknown else row.state,
                    **_select_details(row),
                )
            )
    return members


def _select_details(row: Teammate) -> Row:
    names = ("kind", "machine", "is_local", "role", "is_lead", "reason", "alerts", "omitted_alerts")
    return {name: getattr(row, name) for name in (*names, "record")}
