"""`peer member list` and the tool `team`: list the machines and agents, and how they are doing."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from peer.home.agent_facts import is_agent_home, load_turn_origin
from peer.home.caller import get_agent_name
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from peer.home.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import build_neighbour_rows
from peer.interfaces.operation import Result, Tool, operation
from peer.interfaces.views.hooks import MemberListing, ViewHooks
from peer.interfaces.views.models import Neighbour
from peer.interfaces.views.status import describe_invitations
from peer.trust.governance.authorization import get_authorization

if TYPE_CHECKING:
    from peer.interfaces.views.members import Member

_TOOL = "Show your team now: each member's role, machine, state, alerts, requests and record."


@operation(
    "member list",
    callers=("agent", "outsider"),
    tools=[Tool(["turn"], "team", _TOOL)],
    is_query=True,
    examples=["peer member list", "peer member list --as core --json"],
)
def show_members(peer: LocalPeer) -> Result[list[Neighbour]]:
    """List the machines and agents, and whether they are alive.

    Each has its role, alerts and record, as of your last tick. Open invitations follow.

    Note: A peer that misses its announced heartbeat becomes late, then suspect, then dead. `peer
    member reputation` explains the reputation column.
    """
    from peer.interfaces.views.members import list_members  # The Python API imports this module.

    members = list_members(peer)
    listing = MemberListing([member.to_json() for member in members], [], [])
    is_turn = bool(get_agent_name(peer.caller)) and is_agent_home(peer.home)
    if not (is_turn and load_turn_origin(peer.home).is_confined):
        listing.notes.extend(describe_invitations(peer))
        for hooks in list_hooks(ViewHooks):
            hooks.extend_members(peer, listing)

    def format_lines() -> Iterator[str]:
        yield from _format_team(peer) if is_turn else _format_members(peer, members, listing)
        yield from (*listing.notes, *listing.tables)

    names = get_authorization(peer).other_members
    others: list[Neighbour] = [member for member in members if member.name in names]
    return Result(others, format_lines(), json=listing.rows)


def _format_team(agent: LocalPeer) -> Iterator[str]:
    from peer.agents.teammates.formatting import format_teammate
    from peer.agents.teammates.query import list_whole_team

    yield UNTRUSTED_NOTICE
    for row in list_whole_team(agent):
        yield from format_teammate(row, is_full=True).splitlines()


def _format_members(
    peer: LocalPeer, members: Sequence[Member], listing: MemberListing
) -> Iterator[str]:
    rows = [_build_row(peer, member) for member in members]
    header = ("NAME", "STATE", "LAST SEEN", "DOING", "REPUTATION", "KIND")
    yield from output.format_table(header, rows)
    if details := [line for member in members for line in _format_details(member)]:
        yield ""
        yield from map(quote_untrusted, details) if get_agent_name(peer.caller) else details
    if len(members) == 1 and not listing.notes:
        yield "No other members yet; add one with `peer member invite NAME`"


def _build_row(peer: LocalPeer, member: Member) -> tuple[str, ...]:
    from peer.agents.teammates.formatting import describe_kind

    [(name, state, seen, doing)] = build_neighbour_rows([member])
    reputation = f"{member.reputation:.2f}"
    if member.kind == "agent" and not member.left:
        doing = member.activity if member.activity != state else ""
    if name == peer.name:
        state, seen, doing, reputation = state.replace("alive", "here"), "", "", ""
    elif name in get_authorization(peer).mailboxes:  # Its heartbeats are not read.
        seen, doing = seen.replace("never", ""), "steward"
    return name, state, seen, doing, reputation, describe_kind(member)


def _format_details(member: Member) -> list[str]:
    from peer.agents.teammates.formatting import format_record

    lines = [f"{member.activity}: {member.reason}"] if member.reason else []
    lines += [f"alert {each.id[:8]}, {each.severity}: {each.text}" for each in member.alerts]
    lines += [format_count(member.omitted_alerts, "more alert")] if member.omitted_alerts else []
    lines += [f"record: {format_record(member.record)}"] if member.record else []
    heading = output.sanitize_line(f"{member.name}: {member.role}")
    lines = [f"  {output.sanitize_line(line)}" for line in lines]
    return [heading, *lines] if lines or member.role else []
