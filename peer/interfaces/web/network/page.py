"""The dashboard's page of the network: its halts, its links, and its machines with their agents."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from peer.agents.requests.records import list_own_agents
from peer.agents.status import list_agents
from peer.agents.teammates.formatting import format_record
from peer.bus.health.history import LivenessHistory
from peer.bus.health.liveness import describe_dead_remedy
from peer.home.action_item import ActionItem
from peer.home.storage import state_keys
from peer.home.text import Row, format_count
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.halts import list_order_progress
from peer.interfaces.views.hooks import refresh_views
from peer.interfaces.views.standbys import describe_takeover, suggest_replacement
from peer.interfaces.views.status import list_unexpired_tickets
from peer.interfaces.web import charts, filters, stewards
from peer.interfaces.web.models import Page, PageRequest
from peer.interfaces.web.network.links import list_links
from peer.interfaces.web.network.members import (
    Entry,
    is_check_overdue,
    list_entries,
    list_past_states,
)
from peer.interfaces.web.paging import Paging, choose_paging
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import list_muted
from soma_protocol.governance.documents import scope_contains
from soma_protocol.names import describe_scope

MEMBERS_PER_PAGE = 20
ITEMS_PER_PAGE = 5  # Of the halts, the links, the invitations and the applicants.


def build_network_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page. The query's `member` selects the part of the list that has that member."""
    local = peer.local
    refresh_views(local)
    action_items = list_action_items(local)
    outage = next((item for item in action_items if item.kind == "outage"), None)
    is_stale = outage is not None or is_check_overdue(local)
    orders = list_order_progress(local)
    unconfirmed = {name for progress in orders for name in progress.unconfirmed}
    entries = list_entries(local, unconfirmed, is_stale=is_stale)
    selected = request.query.get("member")
    request = _select_member(request, entries)
    paging = choose_paging(request, len(entries), MEMBERS_PER_PAGE)
    lists: dict[str, Sequence[object]] = {
        "orders": orders,
        "links": list_links(peer, entries),
        "invitations": list_unexpired_tickets(local),
        "applicants": [item for item in action_items if item.kind == "admission"],
    }
    pagings = {
        name: choose_paging(request, len(items), ITEMS_PER_PAGE, name)
        for name, items in lists.items()
    }
    values = {name: pagings[name].select(items) for name, items in lists.items()} | {
        "request": request,
        "selected": selected,
        "pagings": pagings | {"members": paging},
        "rows": _describe_rows(peer, entries, paging, action_items),
        "census": _count_members(entries),
        "is_alone": len(entries) == 1,
        "action_items": action_items,
        "outage": outage,
        "is_stale": is_stale,
        "checked_ms": local.home.state.get(state_keys.LAST_WALL_MS),
        "steward_machines": [entry.name for entry in entries if entry.kind == "steward"],
        **_describe_controls(peer, has_links=bool(lists["links"])),
        "describe_scope": describe_scope,
        "legend": charts.draw_heartbeat_legend(),
    }
    return Page("network.html", "Network", _summarize(entries, is_stale=is_stale), values)


def _describe_controls(peer: Peer, *, has_links: bool) -> Row:
    """Return the local steward, its rights, and the labels of the wide scopes that it can halt."""
    steward, cluster = stewards.find_local_steward(peer), peer.identity.cluster
    authorization = get_authorization(peer.local)
    halted = {halt.scope for halt in authorization.all_halts.values()}

    def may_sign(action: str, scope: str) -> bool:
        return steward is not None and authorization.trust.may_sign(action, scope, steward.key)

    def may_halt(scope: str) -> bool:
        return may_sign("halt", scope) and not any(scope_contains(each, scope) for each in halted)

    scopes = {"*": "The whole network"} if may_halt("*") else {}
    if may_halt(cluster) and (has_links or not scopes):
        scopes[f"*.{cluster}"] = f"The cluster {cluster}"
    return {"steward": steward, "may_sign": may_sign, "halted_scopes": halted, "scopes": scopes}


def _select_member(request: PageRequest, entries: Sequence[Entry]) -> PageRequest:
    """Replace the query's `member` with the number of its page, so that the pager's links work."""
    query = dict(request.query)
    name = query.pop("member", None)
    for index, entry in enumerate(entries):
        if entry.name == name:
            query["page"] = str(index // MEMBERS_PER_PAGE + 1)
    return request._replace(query=query)


def _describe_rows(
    peer: Peer, entries: Sequence[Entry], paging: Paging, action_items: Sequence[ActionItem]
) -> list[Row]:
    """Return the template's values for each member that the page shows."""
    local = peer.local
    now_ms, authorization = local.clock.wall_ms(), get_authorization(local)
    history = LivenessHistory(local.home, now_ms)
    muted, own_agents = list_muted(local.home), list_own_agents(local)
    remedies = {item.subject: item.remedy for item in action_items if item.kind == "silent_machine"}
    agents = {agent.name: agent for agent in (list_agents(local) if own_agents else ())}
    failures = _list_failures(entries)
    rows = []
    for entry in paging.select(entries):
        address = local.full_address(entry.name)
        has_agents = any(each.member.machine == entry.name for each in entries)
        hosted = [agent for agent in agents.values() if agent.machine == entry.name]
        remedy = remedies.get(entry.name) or _suggest_remedy(entry, has_agents=has_agents)
        if any(map(describe_takeover, hosted)):
            remedy = suggest_replacement(local, entry.name, hosted)
        rows.append(
            {
                "entry": entry,
                "group": entry.group,
                "address": address,
                "bar": charts.draw_heartbeats(list_past_states(history, entry, entries)),
                "liveness": filters.describe_liveness(entry.member, now_ms),
                "seen_ms": now_ms - 1000 * (entry.member.last_seen_s or 0),
                "topics": format_record(entry.member.record),
                "remedy": remedy if entry.name in failures and entry.name != peer.name else "",
                "halts": authorization.get_halts_for(address),
                "agent": agents.get(entry.name),
                "has_agents": has_agents,
                "has_page": entry.name in own_agents,
                "is_muted": address in muted,
            }
        )
    return rows


def _list_failures(entries: Sequence[Entry]) -> set[str]:
    """Return the names of the silent members. A silent machine stands for the peers on it."""
    silent = {entry.name for entry in entries if entry.tone == "bad"}
    return silent - {entry.name for entry in entries if entry.name != entry.group in silent}


def _suggest_remedy(entry: Entry, *, has_agents: bool) -> str:
    name = entry.name
    if entry.group != name:
        return f"run `peer doctor` on {entry.group} to find the cause"
    replacement = f"remove it with `peer member revoke {name}`"
    if has_agents:
        replacement = "move each agent with `peer agent move NAME DIR`"
    return f"{describe_dead_remedy(name)}. If it is lost, {replacement}"


def _count_members(entries: Sequence[Entry]) -> str:
    """Return a phrase such as "3 machines · 5 agents · 1 guest"."""
    kinds = Counter(entry.kind for entry in entries if not entry.is_former)
    kinds["machine"] += kinds["steward"] + kinds["teammate"]
    nouns = [noun for noun in ("machine", "agent", "guest", "bridge") if kinds[noun]]
    return " · ".join(format_count(kinds[noun], noun, group_digits=True) for noun in nouns)


def _summarize(entries: Sequence[Entry], *, is_stale: bool) -> str:
    """Return the page's title, which states the most serious problem."""
    peers = [each for each in entries if not each.is_former and each.state != "not monitored"]
    if len(entries) == 1:
        return "No other peers yet."
    if is_stale:
        return "This machine's view is out of date."
    failed = _list_failures(entries)
    if len(failed) == 1:
        return f"{failed.pop()} is not responding."
    if failed:
        return f"{format_count(len(failed), 'peer', group_digits=True)} are not responding."
    total = format_count(len(peers), "peer", group_digits=True)
    if halted := sum(entry.state == "halted" for entry in peers):
        return f"{halted:,} of {total} halted."
    online = sum(entry.tone in ("good", "warn") for entry in peers)
    return f"{online:,} of {total} online."
