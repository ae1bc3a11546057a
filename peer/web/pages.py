"""The dashboard's pages. Each builder queries a peer and selects a template.

The data comes from the same calls as the `--json` output. Templates escape everything and show
other peers' text as quotations. A page's title states its most serious problem first. Forms are
handled in `peer.web.actions`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from functools import cache, partial

from jinja2 import Environment, FileSystemLoader, StrictUndefined

from peer.api.peer import Peer
from peer.core.clock import SystemEntropy
from peer.core.text import Row, format_count, format_usd
from peer.formatting.status import describe_obstacle, describe_pool
from peer.governance.authorization import get_authorization
from peer.mail.mailbox import Mailbox
from peer.mail.message import Message
from peer.stewards.describe import format_key_fingerprint
from peer.storage import state_keys
from peer.tasks.lifecycle.evidence import describe_evidence
from peer.views.action_items import summarize_action_items
from peer.views.models import Neighbour, Status
from peer.views.pools import list_pools
from peer.views.status import describe_invitations
from peer.web import charts, clusters, filters, merging, plans, stewards, task_list, tasks
from peer.web.changes import build_lines_fragment
from peer.web.clusters import build_topology
from peer.web.knowledge import build_insight_page, build_knowledge_page
from peer.web.markdown import render_markdown
from peer.web.models import FormResult, Page, PageBuilder, PageRequest
from soma_protocol import HOUR_MS, canonical
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

MENU = (
    ("/", "Overview"),
    ("/messages", "Messages"),
    ("/tasks", "Tasks"),
    ("/knowledge", "Knowledge"),
    ("/network", "Network"),
    ("/spending", "Spending"),
)
VISIT_GAP_MS = 4 * HOUR_MS  # Page views closer together than this are one visit.
MAX_LISTED_PEERS = 12  # In a larger cluster, only unhealthy peers are listed by name.
MAX_THREAD_MESSAGES = 100
_STATES_WORST_FIRST = ("dead", "suspect", "halted", "late", "unknown", "alive", "revoked")
_UNHEALTHY_STATES = ("dead", "suspect")


def render_page(peer: Peer, build_page: PageBuilder, request: PageRequest) -> str:
    """Build a dashboard page for a request and return its HTML."""
    return _render_template(peer, build_page(peer, request), request.form_result)


def render_error_page(peer: Peer, error: SomaError, submitted_text: str = "") -> str:
    """Return the HTML of an error page.

    Args:
        peer: The local peer.
        error: The error to show.
        submitted_text: The text of the failed form, shown so that the user need not retype it.
    """
    return _render_template(
        peer,
        Page(
            "error.html",
            "",
            "The request failed",
            {"text": str(error), "submitted_text": submitted_text},
        ),
    )


def render_login_redirect() -> str:
    """Return the HTML page that redirects a browser to the overview after login."""
    return _load_templates().get_template("login_redirect.html").render()


def _render_template(peer: Peer, page: Page, form_result: FormResult | None = None) -> str:
    now_ms = peer.local.clock.wall_ms()
    action_items = (
        page.values["action_items"] if "action_items" in page.values else peer.action_items()
    )
    template = _load_templates().get_template(page.template)
    return template.render(
        page.values,
        title=page.title,
        menu_item=page.menu_item,
        menu=MENU,
        form_result=form_result,
        cluster=peer.identity.cluster,
        peer_name=peer.name,
        unread=peer.home.messages.count_inbox(),
        action_count=sum(item.needs_user for item in action_items),
        time_tag=partial(filters.render_time, now_ms),
        keys=_get_member_keys(peer),
    )


@cache
def _load_templates() -> Environment:
    folder = os.path.join(os.path.dirname(__file__), "templates")
    environment = Environment(
        loader=FileSystemLoader(folder),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        finalize=filters.replace_control_characters,
    )
    environment.globals.update(
        liveness_history=charts.draw_liveness_history,
        peer_grid=charts.draw_peer_grid,
        identicon=charts.draw_identicon,
        progress_bar=charts.draw_progress_bar,
        new_form_id=lambda: canonical.encode_base32(SystemEntropy().random_bytes(10)),
    )
    environment.filters.update(
        code=filters.render_inline_code,
        markdown=render_markdown,
        counted=partial(format_count, group_digits=True),
        usd=format_usd,
        obstacle=describe_obstacle,
        state=filters.describe_state,
        evidence=describe_evidence,
        phase=filters.classify_task,
        fingerprint=format_key_fingerprint,
    )
    return environment


def _get_member_keys(peer: Peer) -> dict[str, str]:
    """Return each member's active public key by name, for drawing identicons."""
    members = Mailbox(peer.home, peer.identity).list_members()
    return {
        member["name"]: key["key"]
        for member in members
        for key in member["keys"]
        if key.get("state", "active") == "active"
    }


def build_overview_page(peer: Peer, request: PageRequest) -> Page:
    """Build the overview page: problems, action items, peers and activity since the last visit."""
    status = peer.status()
    last_visit_ms = _record_visit(peer)
    neighbours = status.other_neighbours
    peers = _list_peer_rows(peer, neighbours)
    problems = _list_headline_problems(status)
    items = status.action_items
    subjects = {subject for item in items for subject in (item.subject, item.id) if subject}
    recent = peer.activity(last_visit_ms or peer.local.clock.wall_ms() - VISIT_GAP_MS * 6)
    activity = [entry for entry in recent if not subjects & {entry.id, entry.id[:8]}]
    is_empty = not (peers or status.agents or status.pools or status.tasks)
    action_items = [item for item in items if item.needs_user]
    attention_text = (
        summarize_action_items(items) if action_items or (items and not problems) else ""
    )
    values = {
        "status": status,
        "attention_text": attention_text,
        "problems": problems,
        "action_items": action_items,
        "records": _load_form_records(peer),
        "peers": peers,
        "listed": _select_listed_peers(peers),
        "peer_states": _encode_peer_states(peers),
        "pools": [describe_pool(pool) for pool in status.pools],
        "since": last_visit_ms,
        "steward": stewards.find_local_steward(peer),
        "activity": activity,
        # In a large cluster, only the form on the task list offers every peer.
        "targets": tasks.list_targets(peer, () if peers[MAX_LISTED_PEERS:] else neighbours),
        "warnings": [item for item in items if not item.needs_user][:5],
    }
    title = " ".join([*problems, attention_text]).strip()
    return Page(
        "no_peers.html" if is_empty else "overview.html",
        "Overview",
        title or "No problems.",
        values,
    )


def _list_headline_problems(status: Status) -> list[str]:
    """Return sentences that describe the current problems, the most serious first."""
    if status.outage_since:
        return [f"The shared folder cannot be used: {status.outage_error}."]
    problems = [
        f"You are halted: {halt['reason']}." if halt["reason"] else "You are halted."
        for halt in status.halts
    ]
    neighbours = status.other_neighbours
    unresponsive = [
        neighbour.name for neighbour in neighbours if neighbour.state in _UNHEALTHY_STATES
    ]
    if len(unresponsive) > 1:
        problems.append(f"{len(unresponsive)} of {len(neighbours)} peers are not responding.")
    problems += [f"{name} is not responding." for name in unresponsive if len(unresponsive) == 1]
    return problems


def _load_form_records(peer: Peer) -> dict[str, dict[str | None, object]]:
    """Return the records that the action items' forms show, by the item's kind and id."""
    return {
        "approval": {approval.request: approval for approval in peer.approvals()},
        "question": {message.id: message for message in peer.inbox(offline=True, limit=50)},
        "vote": {proposal.id: proposal for proposal in peer.proposals()},
    }


def is_direct_question(message: Message) -> bool:
    """Return whether a message is a question to a specific peer and not a broadcast."""
    return message.kind == "question" and message.to != "all"


def _record_visit(peer: Peer) -> int:
    """Record a page view, and return the time of the previous visit, or 0 if there was none."""
    state = peer.home.state
    now_ms = peer.local.clock.wall_ms()
    last_seen_ms = state.get(state_keys.WEB_LAST_SEEN_AT)
    previous_visit_ms = state.get(state_keys.WEB_PREVIOUS_VISIT_AT)
    if now_ms - last_seen_ms > VISIT_GAP_MS:
        previous_visit_ms = last_seen_ms
    # Write at most every ten minutes, because each write makes open pages refresh.
    if now_ms - last_seen_ms > HOUR_MS // 6:
        with peer.home.transaction(durable=False):
            state.put_all(
                {
                    state_keys.WEB_LAST_SEEN_AT: now_ms,
                    state_keys.WEB_PREVIOUS_VISIT_AT: previous_visit_ms,
                }
            )
    return previous_visit_ms


def _list_peer_rows(peer: Peer, neighbours: Sequence[Neighbour]) -> list[Row]:
    """Return template rows for the other members, the unhealthy ones first."""
    histories = peer.liveness_history()
    now_ms = peer.local.clock.wall_ms()
    rows = [
        neighbour.to_json()
        | {
            "history": histories.get(neighbour.name, ""),
            "liveness": filters.describe_liveness(neighbour, now_ms),
            "is_unhealthy": neighbour.state in _UNHEALTHY_STATES,
        }
        for neighbour in _apply_current_halts(peer, neighbours)
        if not neighbour.left
    ]
    return sorted(rows, key=lambda row: (_STATES_WORST_FIRST.index(row["state"]), row["name"]))


def _apply_current_halts(peer: Peer, neighbours: Sequence[Neighbour]) -> Iterator[Neighbour]:
    """Update the neighbours' states with the halts and resumes signed since the last tick."""
    auth = get_authorization(peer.local)
    for neighbour in neighbours:
        is_halted = bool(
            auth.all_halts and auth.get_halts_for(peer.local.full_address(neighbour.name))
        )
        if is_halted != (neighbour.state == "halted"):
            yield replace(neighbour, state="halted" if is_halted else "unknown")
        else:
            yield neighbour


def _select_listed_peers(peers: list[Row]) -> list[Row]:
    if len(peers) <= MAX_LISTED_PEERS:
        return peers
    return [row for row in peers if row["is_unhealthy"]][:MAX_LISTED_PEERS]


def _encode_peer_states(peers: list[Row]) -> str:
    """Return one state symbol per peer, or "" if there are few enough to list by name."""
    if len(peers) <= MAX_LISTED_PEERS:
        return ""
    rows = sorted(peers, key=lambda row: str(row["name"]))
    return "".join(charts.STATE_SYMBOLS.get(row["state"], "-") for row in rows)


def build_network_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists every peer with four weeks of liveness and its controls."""
    peers = _list_peer_rows(peer, peer.peers())
    online = len([row for row in peers if row["state"] in ("alive", "late")])
    member_count = sum(row["state"] != "revoked" for row in peers)
    title = (
        f"{online} of {format_count(member_count, 'peer', group_digits=True)} online."
        if member_count
        else "No other peers yet."
    )
    pools = list_pools(peer.local)
    if pools and not member_count:
        worker_count = sum(len(pool["workers"]) for pool in pools)
        title = f"{format_count(worker_count, 'pool worker')} running."
    values = {
        "peers": peers,
        "peer_states": _encode_peer_states(peers),
        "listed": _select_listed_peers(peers) or peers[:MAX_LISTED_PEERS],
        "pools": [describe_pool(pool) for pool in pools],
        "invitations": describe_invitations(peer.local),
        "show_all": "all" in request.query,
        "steward": stewards.find_local_steward(peer),
    }
    return Page("network.html", "Network", title, values | build_topology(peer))


def build_conversations_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists conversations, newest first, and previews the latest one."""
    values = _get_conversation_values(peer, request)
    newest_id = values["threads"][0].id if values["threads"] else None
    values |= (
        _get_thread_values(peer, newest_id) if newest_id else {"selected": None, "reply_to": None}
    )
    return Page("messages.html", "Messages", "Messages", values | {"is_open": False, "trace": None})


def build_thread_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of one conversation, and mark its messages as read except direct questions."""
    values = _get_thread_values(peer, request.path["id"])
    trace_id = request.query.get("trace")
    unread = [
        message for message in values["thread"] if not (message.read or is_direct_question(message))
    ]
    if unread and request.is_seen:
        peer.mark_read(unread)
    values |= _get_conversation_values(peer, request) | {
        "is_open": True,
        "trace": peer.trace(trace_id) if trace_id else None,
    }
    return Page("messages.html", "Messages", values["subject"], values)


def _get_thread_values(peer: Peer, message_id: str) -> Row:
    """Return the template variables for a conversation, limited to its latest messages."""
    selected = peer.message(message_id)
    thread = peer.thread(message_id)
    received = [
        message
        for message in thread
        if message.trust != "own" or (message.to == peer.name and not message.is_by_local_user)
    ]
    reply_to = received[-1] if received else None
    participants = dict.fromkeys(
        "you" if message.is_by_local_user else message.sender_label for message in thread
    )
    return {
        "selected": selected,
        "thread": thread[-MAX_THREAD_MESSAGES:],
        "message_count": len(thread),
        "reply_to": reply_to,
        "participants": list(participants),
        "subject": filters.format_title(thread[0].text) or "Message",
    }


def build_compose_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the form for a new message."""
    names = [neighbour.name for neighbour in peer.peers() if not neighbour.left]
    values = {"names": names, "to": request.query.get("to", "")}
    return Page("compose.html", "Messages", "New message", values)


def _get_conversation_values(peer: Peer, request: PageRequest) -> Row:
    before = request.query.get("before")
    threads = peer.conversations(limit=40, before=before)
    return {"threads": threads, "older": threads[-1].id if len(threads) == 40 else None}


PAGE_ROUTES: tuple[tuple[str, PageBuilder], ...] = (
    ("/", build_overview_page),
    ("/messages", build_conversations_page),
    ("/messages/new", build_compose_page),
    ("/messages/{id}", build_thread_page),
    ("/knowledge", build_knowledge_page),
    ("/knowledge/{id}", build_insight_page),
    ("/network", build_network_page),
    ("/tasks", task_list.build_task_list_page),
    ("/tasks/{id}", tasks.build_task_page),
    ("/changes/{id}", build_lines_fragment),
    ("/merge", merging.build_merge_page),
    ("/plans/{id}", plans.build_plan_page),
    ("/clusters", clusters.build_clusters_page),
    ("/spending", tasks.build_usage_page),
)
