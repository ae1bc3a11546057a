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
from peer.agents.routines.status import describe_routine
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.agents.runner.launcher import end_dead_turn
from peer.agents.snapshots.changes import load_changes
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
from peer.agents.turns.limits import PAUSED_BY_USER
from peer.agents.turns.store import TurnStore
from peer.agents.watch import AgentWatch
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.conversation import find_open_question, list_conversation, send_to_agent
from peer.interfaces.formatting import undo
from peer.interfaces.views.members import list_members
from peer.interfaces.views.status import build_status
from peer.interfaces.web import actions, requests, stewards, team
from peer.interfaces.web.models import (
    Form,
    FormResult,
    Page,
    PageRequest,
    UploadForm,
    choose_next_path,
    require_form_text,
)
from peer.interfaces.web.paging import parse_number
from peer.platform.encoding import decode_bytes, decode_ending
from peer.platform.untrusted_files import open_untrusted_file
from peer.service.tick.agents import tick_agent
from peer.trust.approvals.decisions import list_pending, list_rules
from soma_protocol.errors import HomeError, NotFoundError, SomaError
from soma_protocol.records import replace

MAX_MESSAGES = 30
MAX_REQUESTS = 5
MAX_CHANGES = 5
MAX_NOTES_BYTES = 16_000


def build_agent_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of one agent. The user's messages in its chat are marked as read.

    Raises:
        NotFoundError: The user has no agent with that name.
    """
    host, name = peer.local, request.path["name"]
    status = build_status(host)
    agent = next((agent for agent in status.agents if agent.name == name), None)
    if agent is None:
        raise NotFoundError(f"you have no agent named {name}", "list them with `peer agent list`")
    conversation = list_conversation(host, name, MAX_MESSAGES + 1)
    messages = conversation[-MAX_MESSAGES:]
    approvals = [each for each in list_pending(host) if each.agent == name]
    if request.is_seen:
        ids = [*(message.id for message in messages), *(each.id for each in approvals)]
        with suppress(NotFoundError):  # It may not be admitted yet.
            AgentWatch(host, name).mark_shown(ids)  # This spares the phone their notifications.
        requests.mark_shown(peer, (message.id for message in messages))
    details = None
    with suppress(HomeError), open_agent_records(host, name) as records:
        is_readable = agent.state != "damaged"
        details = _describe_records(host, records, agent) if records and is_readable else None
    values = {
        "agent": team.describe_agent(peer, list_members(peer.local), agent),
        "details": details,
        "is_paused_by_user": agent.reason == PAUSED_BY_USER,
        "messages": messages,
        "local_ids": {
            each.id for each in messages if agent.is_local or find_message(host, each.id)
        },
        "has_older_messages": len(conversation) > MAX_MESSAGES,
        "question": find_open_question(host, name, messages),
        "approvals": approvals,
        "rules": [rule for rule in list_rules(host) if rule.agent == name],
        "steward": stewards.find_local_steward(peer),
        "listing": requests.describe_open_requests(peer, MAX_REQUESTS, name),
        "action_items": status.action_items,
    }
    return Page("agent.html", "Team", name, values)


def _describe_records(host: LocalPeer, agent: LocalPeer, summary: AgentSummary) -> Row:
    """Return the `grants`, `risks`, `omissions`, `routines`, `changes` and `notes` of an agent."""
    config = load_agent_config(agent.home)
    notes = {}
    if agent.folder:
        details = explain_agent(host, agent, summary)
        notes = _read_notes(config.directory)
    else:
        copy = load_description(agent.home)
        details = {
            "grants": list_grants(host, agent),
            "risks": list(list_risks(config)),
            "omissions": list_copy_omissions(copy),
        }
        try:
            notes = _read_copied_notes(copy.folder, copy.commit) if copy and copy.commit else {}
        except SomaError as error:
            details["omissions"].append(f"its notes cannot be read: {error}")
    turns = agent.home[TurnStore].list_changing_turns(0, MAX_CHANGES)
    mask = SecretDetector(host).mask_own
    return details | {
        "routines": [
            _describe_routine(agent, each) for each in agent.home[RoutineStore].list_all()
        ],
        "changes": [(turn, load_changes(turn)) for turn in turns],
        "notes": [
            (path, mask(_decode_notes(data)), len(data) > MAX_NOTES_BYTES)
            for path, data in notes.items()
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


def _decode_notes(data: bytes) -> str:
    is_cut = len(data) > MAX_NOTES_BYTES
    return (decode_ending(data, b"") if is_cut else decode_bytes(data)).annotate()


def _read_notes(directory: str) -> dict[str, bytes]:
    """Return the end of each main file of notes, where the newest are, without following links."""
    notes = {}
    for path in MAIN_NOTES:
        with suppress(OSError, SomaError), open_untrusted_file(directory, path) as file:
            file.seek(max(file.seek(0, os.SEEK_END) - MAX_NOTES_BYTES - 1, 0))
            notes[path] = file.read(MAX_NOTES_BYTES + 1)
    if notes.get("memory.md") == notes.get("MEMORY.md"):  # The file system may ignore case.
        notes.pop("memory.md", None)
    return notes


@lru_cache(maxsize=16)  # A live page would otherwise start git for each update.
def _read_copied_notes(folder: str, commit: str) -> dict[str, bytes]:
    with open_store(folder) as store:
        versions = dict(store.list_tree(commit, *MAIN_NOTES))
        paths = [path for path in MAIN_NOTES if path in versions and versions[path].size_bytes]
        contents = store.read_objects([versions[path].blob for path in paths])
        return {
            path: content[-MAX_NOTES_BYTES - 1 :]
            for path, content in zip(paths, contents, strict=True)
        }


def send_message(peer: Peer, form: UploadForm, name: str) -> FormResult:
    """Handle the form that continues the chat with an agent, or replies to `re`."""
    is_only_files = form.files and not form.get("text", "").strip()
    text = ", ".join(file.name for file in form.files) if is_only_files else require_form_text(form)
    reply_to = form.get("re", "")
    sent = send_to_agent(peer.local, name, text, attachments=form.files, reply_to=reply_to)
    # The chat itself shows a message that has left.
    outcome = "" if sent.state == "delivered" else actions.describe_sent("Your message", sent)
    return FormResult(choose_next_path(form.get("next", ""), f"/agents/{name}#sent"), outcome, "")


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
    values = {
        "name": name,
        "plan": plan,
        "request_id": turn.request_id,
        "digest": _hash_plan(plan),
        "steps": undo.list_steps(plan),
        "warnings": list(undo.list_warnings(plan)),
        "diff": diff,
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
