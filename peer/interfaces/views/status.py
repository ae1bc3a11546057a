"""Summaries for `peer status`.

They are built from the home, apart from brief checks of the shared folder.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.bus.health import liveness
from peer.home import lock
from peer.home.action_item import ActionItem
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.home.storage.paths import diagnose_unwritable_disk
from peer.home.text import Row, format_minute, format_timestamp
from peer.interfaces.views.action_items import find_outage, list_action_items
from peer.interfaces.views.hooks import (
    ViewHooks,
    refresh_views,
)
from peer.interfaces.views.models import Goal, Neighbour, Status
from peer.knowledge.reputation.scores import ReputationScorer
from peer.membership.stewards.confirmations import collect_confirmations, describe_confirmations
from peer.membership.stewards.verify import list_signed_goals, list_signed_halts
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import has_agents
from peer.trust.governance.pinning import format_root_fingerprint
from soma_protocol import canonical
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import Ticket
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.agents.status import AgentSummary

_STUCK_TICK_MS = 120_000


def build_status(peer: LocalPeer, *, summarize: bool = True) -> Status:
    """Build a peer's status from its home, and check that the shared folder is available.

    `summarize` lets one action item stand for the rest of a long list of similar ones.
    """
    refresh_views(peer)
    action_items = list_action_items(peer, summarize=summarize)
    home = peer.home
    state = peer.home.state
    auth = get_authorization(peer)
    last_tick_ms = _get_last_tick_ms(peer)
    now_ms = peer.clock.wall_ms()
    next_tick_ms = _get_next_tick_ms(peer)
    outage = next((item for item in action_items if item.kind == "outage"), None)
    outbox_counts = statistics.count_unacknowledged_messages(home.db)
    neighbours = _list_neighbour_rows(peer, outage)
    agents = tuple(_list_agents(peer))
    details: Row = {}
    for hooks in list_hooks(ViewHooks):
        details |= hooks.describe_status(peer)
    return Status(
        peer=peer.name,
        address=peer.address,
        network=peer.identity.network,
        root=format_root_fingerprint(auth.trust.hash),
        share=peer.identity.share,
        fingerprint=peer.fingerprint,
        admitted=auth.member is not None,
        left=bool(state.get(state_keys.HAS_LEFT)),
        paused=state.get(state_keys.PAUSE_REASON)
        or (diagnose_unwritable_disk(peer.folder) if peer.folder else None),
        halts=tuple(list_signed_halts(peer)),
        goals=tuple(map(Goal.from_row, list_signed_goals(peer))),
        withheld_orders=auth.withheld_orders,
        epoch=state.epoch,
        ticks=state.get(state_keys.TICK),
        last_tick=format_timestamp(last_tick_ms) if last_tick_ms else None,
        last_tick_s=max(now_ms - last_tick_ms, 0) // 1000 if last_tick_ms else None,
        **_get_last_tick_outcome(peer, last_tick_ms),
        outage_since=outage.since if outage else None,
        outage_error=outage.text if outage else None,
        next_tick=format_timestamp(next_tick_ms) if next_tick_ms else None,
        next_tick_s=(next_tick_ms - now_ms) // 1000 if next_tick_ms else None,
        unread=home.messages.count_inbox(),
        outbox=sum(outbox_counts.values()),
        outbox_by_state=outbox_counts,
        quarantined=home.quarantine.count(),
        peers=Counter(row["state"] for row in neighbours),
        neighbours=tuple(map(Neighbour.from_row, neighbours)),
        stewards=auth.mailboxes,
        invited=tuple(ticket.name for ticket in list_unexpired_tickets(peer)),
        agents=agents,
        **_count_requests(peer, agents),
        awaiting_approval=sum(item.kind == "approval" for item in action_items),
        steward_summary=tuple(_describe_unconfirmed_halts(peer)),
        action_items=tuple(action_items),
        details=details,
    )


def refresh_standbys(peer: LocalPeer) -> None:
    """Check again for which agents this machine is not ready, so that a fix shows at once."""
    has_standbys = peer.home.state.list_suffixes(state_keys.STANDBY)
    # A sandbox hides the secrets and the programs, and the check reads the shared folder.
    if has_standbys and not (peer.caller.is_agent or peer.home.problems.get_outage()):
        from peer.agents.standby.readiness import recheck_standbys  # This takes 170 ms.

        with suppress(ShareError):
            recheck_standbys(peer, only_unready=True)


def _count_requests(peer: LocalPeer, agents: Sequence[AgentSummary]) -> Row:
    states: list[str] = []
    if statistics.has_unsettled_assignment(peer.home.db):
        from peer.interfaces.views.agents import list_unserved_requests

        states += (each.state for each in list_unserved_requests(peer))
    return {
        "open_requests": sum(agent.open_requests for agent in agents) + len(states),
        "failed_requests": sum(agent.failed_requests for agent in agents) + states.count("failed"),
    }


def _get_last_tick_ms(peer: LocalPeer) -> int | None:
    """Return the Unix time at which the last tick ended or failed, or None if none has run."""
    state = peer.home.state
    return max(state.get(state_keys.LAST_TICK_AT), state.get(state_keys.TICK_ENDED_AT)) or None


def _get_next_tick_ms(peer: LocalPeer) -> int | None:
    """Return the Unix time by which the last heartbeat promised the next one.

    The time is in the past if a tick is overdue. Returns None before the first heartbeat.
    """
    data = peer.home.state.get(state_keys.HEARTBEAT)
    if data is None:
        return None
    heartbeat = canonical.decode(data)["signed"]  # This peer wrote it, so it needs no validation.
    return int(heartbeat["at"] + heartbeat["next_tick_ms"])


def _list_agents(peer: LocalPeer) -> list[AgentSummary]:
    if not has_agents(peer):
        return []
    from peer.agents.status import list_agents

    return list_agents(peer)


def _describe_unconfirmed_halts(peer: LocalPeer) -> list[str]:
    """For a steward's mailbox, describe each halt that some peers have not confirmed."""
    auth = get_authorization(peer)
    if not auth.is_mailbox or not auth.all_halts or auth.roster is None:
        return []
    scopes = {digest: halt.scope for digest, halt in auth.all_halts.items()}
    labels = {
        digest: "the halt" if scope == "*" else f"the halt of {scope}"
        for digest, scope in scopes.items()
    }
    # This peer already obeys these halts, even if its heartbeat does not show that yet.
    others = tuple(member for member in auth.roster.members if member.name != peer.name)
    try:
        confirmations = collect_confirmations(
            peer.share, peer.identity.cluster, replace(auth.roster, members=others), scopes
        )
    except ShareError:
        return [
            f"{halt} cannot be confirmed now: the shared folder is unreadable"
            for halt in labels.values()
        ]
    return [
        f"{labels[digest]} is {describe_confirmations(result)}"
        for digest, result in confirmations.items()
        if result.missing
    ]


def _get_last_tick_outcome(peer: LocalPeer, ended_ms: int | None) -> Row:
    """Return the last tick's result and error. "unfinished" means killed or stuck."""
    state = peer.home.state
    error = None
    result = state.get(state_keys.LAST_TICK_RESULT) if ended_ms else None
    started_ms = state.get(state_keys.TICK_STARTED_AT)
    if ended_ms is not None and ended_ms > state.get(state_keys.LAST_TICK_AT):
        result = "ok"  # The tick was run by a program that does not record results.
    elif result is not None:
        error = state.get(state_keys.LAST_TICK_ERROR) or None
    if started_ms > (ended_ms or 0) and not _is_tick_running(peer, started_ms):
        result = "unfinished"
        error = f"the tick started at {format_timestamp(started_ms)} and has not finished"
    return {"last_tick_result": result, "last_tick_error": error}


def _is_tick_running(peer: LocalPeer, started_ms: int) -> bool:
    is_recent = peer.clock.wall_ms() - started_ms < _STUCK_TICK_MS
    return is_recent and lock.is_held(peer.folder, lock.TICK_LOCK)


def list_neighbours(peer: LocalPeer) -> list[Neighbour]:
    """Return the other members and their liveness as of the last tick."""
    return [Neighbour.from_row(row) for row in _list_neighbour_rows(peer, find_outage(peer))]


def _list_neighbour_rows(peer: LocalPeer, outage: ActionItem | None) -> list[Row]:
    rows = liveness.build_liveness_table(peer, get_authorization(peer))
    scorer = ReputationScorer(peer.home, peer.address)
    for row in rows:
        reputation = scorer.get_reputation(peer.full_address(row["name"]))
        row["reputation"] = round(reputation.expectation, 3)
    if outage:  # Without the shared folder, no peer is known to be alive.
        return [row | {"state": "unknown"} if row["state"] == "alive" else row for row in rows]
    return rows


def describe_invitations(peer: LocalPeer) -> list[str]:
    """Return a line for each invitation that can still be used."""
    return [
        f"{ticket.name} is invited until {format_minute(format_timestamp(ticket.until))} UTC"
        for ticket in list_unexpired_tickets(peer)
    ]


def list_unexpired_tickets(peer: LocalPeer) -> list[Ticket]:
    """Return the invitations that can still be used."""
    roster = get_authorization(peer).roster
    tickets = roster.invitations if roster else ()
    return [ticket for ticket in tickets if peer.clock.wall_ms() < ticket.until]
