"""The page of one agent: its chat, approvals, routines, grants and notes, and the undo of a turn.

An agent of another machine is shown from its copy. Only its own machine can undo a turn.
"""

from __future__ import annotations

import os
from contextlib import closing, suppress
from functools import lru_cache

from peer.agents.definition.config import load_agent_config
from peer.agents.definition.description import describe_trigger, list_risks
from peer.agents.definition.directory import MAIN_NOTES
from peer.agents.journal.replay import hash_arguments
from peer.agents.replication.copies import load_description
from peer.agents.replication.status import list_copy_omissions
from peer.agents.requests.records import TeamRecords
from peer.agents.routines.status import describe_routine
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.agents.runner.launcher import end_dead_turn
from peer.agents.snapshots.changes import MAX_LISTED_FILES, load_changes
from peer.agents.snapshots.store import open_store
from peer.agents.snapshots.tracking import read_diff
from peer.agents.snapshots.undo import UndoPlan, apply_undo, plan_undo
from peer.agents.status import (
    AgentSummary,
    explain_agent,
    list_grants,
    open_agent_records,
    open_local_agents,
)
from peer.agents.teammates.presence import Observer
from peer.agents.turns.limits import PAUSED_BY_USER
from peer.agents.turns.store import TurnStore
from peer.agents.watch import AgentWatch
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.storage import state_keys
from peer.home.text import Row, truncate
from peer.interfaces.api.peer import Peer
from peer.interfaces.conversation import (
    find_open_question,
    list_history,
    list_pending_orders,
    send_to_agent,
)
from peer.interfaces.formatting import undo
from peer.interfaces.views.members import list_members
from peer.interfaces.views.status import build_status
from peer.interfaces.web import requests, stewards, team
from peer.interfaces.web.mail import excerpts
from peer.interfaces.web.mail.delivery import Delivery, list_deliveries
from peer.interfaces.web.mail.recipients import find_sending_obstacle
from peer.interfaces.web.markdown import render_markdown
from peer.interfaces.web.models import (
    Form,
    FormResult,
    Page,
    PageRequest,
    UploadForm,
    choose_next_path,
    require_form_text,
)
from peer.interfaces.web.paging import (
    choose_paging,
    choose_weighted_paging,
    measure_html,
    parse_number,
)
from peer.platform.encoding import decode_bytes, decode_ending
from peer.platform.untrusted_files import open_untrusted_file
from peer.service.tick.agents import tick_agent
from peer.trust.approvals.decisions import list_in_transit, list_pending, list_rules
from soma_protocol.errors import HomeError, NotFoundError, SomaError
from soma_protocol.records import replace

MAX_REQUESTS = 5
MAX_CHANGES = 5
MAX_LISTED = 5  # The approvals, rules, routines and orders on one page.
MAX_CHAT_BYTES = 45_000
MAX_DIFF_PART_BYTES = 70_000
MAX_DIFF_LINE_CHARS = 5_000
MAX_NOTES_BYTES = 16_000
MAX_WHOLE_NOTES_BYTES = 4 << 20


def build_agent_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of one agent. The messages that its chat shows are marked as read.

    Raises:
        NotFoundError: The user has no agent with that name.
    """
    host, name = peer.local, request.path["name"]
    status = build_status(host)
    agent = next((agent for agent in status.agents if agent.name == name), None)
    if agent is None:
        raise NotFoundError(f"you have no agent named {name}", "choose one under Team")
    chat = _describe_chat(host, name, request)
    pending = [each for each in (*list_pending(host), *list_in_transit(host)) if each.agent == name]
    approval_paging = choose_paging(request, len(pending), MAX_LISTED, "approvals")
    approvals = approval_paging.select(pending)
    rules = [rule for rule in list_rules(host) if rule.agent == name]
    if request.is_seen:
        ids = [shown.message.id for shown in chat["messages"]]
        with suppress(NotFoundError):  # It may not be admitted yet.
            # This spares the phone their notifications.
            AgentWatch(host, name).mark_shown([*ids, *(each.id for each in approvals)])
        requests.mark_shown(peer, ids)
    details = None
    with suppress(HomeError), open_agent_records(host, name) as records:
        if records and agent.state != "damaged":
            details = _describe_records(host, records, agent, request)
    values = {
        "agent": team.describe_agent(peer, list_members(peer.local), agent),
        "details": details,
        "controls": _describe_controls(host, agent, details),
        "chat": chat,
        "approvals": approvals,
        "approval_paging": approval_paging,
        "rules": rules,
        "rule_paging": choose_paging(request, len(rules), MAX_LISTED, "rules"),
        "steward": stewards.find_local_steward(peer),
        "listing": requests.describe_open_requests(peer, MAX_REQUESTS, name),
        "action_items": status.action_items,
    }
    return Page("agent.html", "Team", name, values)


def _describe_chat(host: LocalPeer, name: str, request: PageRequest) -> Row:
    """Describe a part of a chat. Its `paging` counts only as far as the next part."""
    number = max(parse_number(request.query.get("chat", "1")), 1)
    history = list_history(host, name, number * excerpts.MAX_MESSAGES + 1)
    paging = choose_paging(request, len(history), excerpts.MAX_MESSAGES, "chat")
    messages = paging.select(history[::-1])[::-1]
    own_ids = [message.id for message in messages if message.sender != name]
    # A message of another machine is known only from the agent's records.
    deliveries = dict.fromkeys(own_ids, Delivery("received", f"by {name}"))
    return {
        "paging": paging,
        "messages": excerpts.fit_messages(
            messages,
            lambda message: render_markdown if message.sender == name else excerpts.render_plain,
            MAX_CHAT_BYTES,
        ),
        "deliveries": deliveries | list_deliveries(host, own_ids),
        "question": find_open_question(host, name, history),
    }


def _describe_controls(host: LocalPeer, agent: AgentSummary, details: Row | None) -> Row:
    """Return the pending `orders`, each with its delivery, and the effective `actions`."""
    if agent.is_local:
        is_usable = details is not None and agent.state != "joining"
        return {"orders": [], "actions": details["actions"] if details and is_usable else []}
    orders = list_pending_orders(host, agent.name)
    deliveries = list_deliveries(host, (order.id for order in orders))
    status = Observer(host, host).assess(agent.name).status
    is_paused = status is not None and status.reason == PAUSED_BY_USER
    for order in orders:
        if order.action != "cancel" and deliveries[order.id].state not in ("failed", "expired"):
            is_paused = order.action == "pause"
    # An expired order matters only until the user gives another.
    orders = [each for each in orders[:-1] if deliveries[each.id].state != "expired"] + orders[-1:]
    return {
        "orders": [(order, deliveries[order.id]) for order in orders[-MAX_LISTED:]],
        "actions": [] if find_sending_obstacle(host) else ["resume" if is_paused else "pause"],
    }


def _list_local_actions(agent: LocalPeer) -> list[str]:
    state = agent.home.state
    if state.get(state_keys.AGENT_PAUSED_AT) or state.get(state_keys.HANDOVER_TO):
        return ["resume"]
    is_backing_off = state.get(state_keys.AGENT_RETRY_AT) > agent.clock.wall_ms()
    return ["resume", "pause"] if is_backing_off else ["pause"]


def _describe_records(
    host: LocalPeer, agent: LocalPeer, summary: AgentSummary, request: PageRequest
) -> Row:
    """Return the `grants`, `risks`, `omissions`, `routines`, `changes` and `notes` of an agent."""
    if agent.folder:
        details = explain_agent(host, agent, summary) | {"actions": _list_local_actions(agent)}
    else:
        details = {
            "grants": list_grants(host, agent),
            "risks": list(list_risks(load_agent_config(agent.home))),
            "omissions": list_copy_omissions(load_description(agent.home)),
        }
    try:
        notes = _load_notes(host, agent, MAX_NOTES_BYTES)
    except SomaError as error:
        notes = {}
        details["omissions"] = [*details["omissions"], f"its notes cannot be read: {error}"]
    store, routines = agent.home[TurnStore], agent.home[RoutineStore].list_all()
    routine_paging = choose_paging(request, len(routines), MAX_LISTED, "routines")
    change_paging = choose_paging(request, store.count_changing_turns(), MAX_CHANGES, "changes")
    turns = store.list_changing_turns(0, MAX_CHANGES, change_paging.start)
    share = MAX_NOTES_BYTES // (len(notes) or 1)
    return details | {
        "routines": [_describe_routine(agent, each) for each in routine_paging.select(routines)],
        "routine_paging": routine_paging,
        "changes": [
            (turn, load_changes(turn), undo.describe_sequel(agent, turn.id)) for turn in turns
        ],
        "change_paging": change_paging,
        "notes": [
            (path, excerpts.fit_text(text, render_markdown, share, keeps_end=True), is_cut)
            for path, (text, is_cut) in notes.items()
        ],
    }


def _describe_routine(agent: LocalPeer, routine: StoredRoutine) -> Row:
    defined = load_agent_config(agent.home).get_routine(routine.name)
    trigger = describe_trigger(replace(defined, every=routine.every))
    if routine.set_by == "agent":
        trigger = f"{trigger if routine.every else 'once'}, set by the agent"
    elif routine.set_by == "default":
        trigger += ", if it has a goal or a HEARTBEAT.md"
    if agent.folder:
        return {**describe_routine(agent, routine), "trigger": trigger}
    # The rest of a routine's status depends on the files and the scheduler of its machine.
    problem = routine.condition_error or routine.folder_error
    return routine._asdict() | {
        "trigger": trigger,
        "next_at": routine.set_by != "default" and routine.next_at,
        "last_run_at": agent.home[RoutineStore].get_last_run_ms(routine.name),
        "problem": problem if routine.is_approved else "it waits for your approval",
    }


def read_routine(peer: Peer, query: Form, name: str, routine: str) -> tuple[bytes, str]:
    """Return the whole text of an agent's routine, or raise `NotFoundError`."""
    with closing(TeamRecords(peer.local)) as records:
        stored = records.read(name, lambda agent: agent.home[RoutineStore].find(routine))
    if stored is None:
        raise NotFoundError("this machine knows no such routine", "reload the agent's page")
    return excerpts.serve_text(stored.text)


def read_notes(peer: Peer, query: Form, name: str, path: str) -> tuple[bytes, str]:
    """Return one of an agent's main files of notes, or raise `NotFoundError`."""
    host, notes = peer.local, None
    with closing(TeamRecords(host)) as records:
        if name in records.agents:
            notes = records.read(name, lambda each: _load_notes(host, each, MAX_WHOLE_NOTES_BYTES))
    if not notes or path not in notes:
        raise NotFoundError("this machine has no such notes", "reload the agent's page")
    text, is_cut = notes[path]
    heading = f"[This is only the last {MAX_WHOLE_NOTES_BYTES >> 20} MiB of {path}.]\n"
    return excerpts.serve_text(heading + text if is_cut else text)


def _load_notes(host: LocalPeer, agent: LocalPeer, max_bytes: int) -> dict[str, tuple[str, bool]]:
    """Return the end of each main file of notes, where the newest are, and whether it has more."""
    if agent.folder:
        notes = _read_notes(load_agent_config(agent.home).directory, max_bytes + 1)
    elif (copy := load_description(agent.home)) and copy.commit:
        notes = _read_copied_notes(copy.folder, copy.commit, max_bytes + 1)
    else:
        return {}
    mask, texts = SecretDetector(host).mask_own, {}
    for path, data in notes.items():
        is_cut = len(data) > max_bytes
        decoded = decode_ending(data, b"") if is_cut else decode_bytes(data)
        texts[path] = mask(decoded.annotate()), is_cut
    return texts


def _read_notes(directory: str, max_bytes: int) -> dict[str, bytes]:
    notes = {}
    for path in MAIN_NOTES:
        with suppress(OSError, SomaError), open_untrusted_file(directory, path) as file:
            file.seek(max(file.seek(0, os.SEEK_END) - max_bytes, 0))
            notes[path] = file.read(max_bytes)
    if notes.get("memory.md") == notes.get("MEMORY.md"):  # The file system may ignore case.
        notes.pop("memory.md", None)
    return notes


@lru_cache(maxsize=16)  # A live page would otherwise start git for each update.
def _read_copied_notes(folder: str, commit: str, max_bytes: int) -> dict[str, bytes]:
    with open_store(folder) as store:
        versions = dict(store.list_tree(commit, *MAIN_NOTES))
        paths = [path for path in MAIN_NOTES if path in versions and versions[path].size_bytes]
        contents = store.read_objects([versions[path].blob for path in paths])
        return {path: content[-max_bytes:] for path, content in zip(paths, contents, strict=True)}


def send_message(peer: Peer, form: UploadForm, name: str) -> FormResult:
    """Handle the form that continues the chat with an agent, or replies to `re`."""
    is_only_files = form.files and not form.get("text", "").strip()
    text = ", ".join(file.name for file in form.files) if is_only_files else require_form_text(form)
    reply_to = form.get("re", "")
    send_to_agent(peer.local, name, text, attachments=form.files, reply_to=reply_to)
    return FormResult(choose_next_path(form.get("next", ""), f"/agents/{name}#sent"), "", "")


def build_undo_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that shows the effects of undoing a turn. Raises like `plan_undo`."""
    name = request.path["name"]
    [agent] = open_local_agents(peer.local, peer.folder, name)
    with closing(agent.home):
        end_dead_turn(agent)
        plan = plan_undo(agent, parse_number(request.path["turn"]))
        turn = agent.home[TurnStore].find_turn(plan.turn)
        assert turn is not None
        changes = load_changes(turn)
        commits = changes.undo_commits if plan.is_redo else changes.commits
        reverse = {folder: pair[::-1] for folder, pair in commits.items()}
        diff = read_diff(agent, changes._replace(commits=reverse))
        sequel = undo.describe_sequel(agent, plan.turn)
    lines = [
        truncate(line, MAX_DIFF_LINE_CHARS)
        for line in diff.splitlines()
        if not line.startswith(("diff --git", "index "))
    ]
    sizes = [measure_html(line) + len('<span class="plus"></span>') for line in lines]
    diff_paging = choose_weighted_paging(request, sizes, MAX_DIFF_PART_BYTES, "lines")
    warnings = list(undo.list_warnings(plan))
    values = {
        "sequel": sequel,
        "name": name,
        "plan": plan,
        "request_id": turn.request_id,
        "digest": _hash_plan(plan),
        "steps": undo.list_steps(plan),
        "warnings": warnings,
        "warning_paging": choose_paging(request, len(warnings), MAX_LISTED_FILES, "stays"),
        "diff": diff_paging.select(lines),
        "diff_paging": diff_paging,
    }
    return Page("undo.html", "Team", f"Take back {undo.format_subject(name, plan)}?", values)


def submit_undo(peer: Peer, form: Form, name: str, turn: str) -> FormResult:
    """Handle the form that undoes a turn (WEB-11).

    Raises:
        SomaError: The plan is no longer the one that was shown, or `apply_undo` fails.
    """
    [agent] = open_local_agents(peer.local, peer.folder, name)
    with closing(agent.home):
        plan = plan_undo(agent, parse_number(turn))
        if form.get("digest") != _hash_plan(plan):
            raise SomaError(
                "the files have changed since you saw this undo, so nothing was undone",
                "go back and reload the page",
            )
        apply_undo(agent, plan)
        outcome = "\n".join(undo.format_outcome(agent, plan))
        with suppress(SomaError):  # The next scheduled tick does it.
            tick_agent(agent)
    return FormResult(f"/agents/{name}", outcome, "")


def _hash_plan(plan: UndoPlan) -> str:
    return hash_arguments("undo", [plan.turn, plan.is_redo, list(map(dict, plan.files))])
