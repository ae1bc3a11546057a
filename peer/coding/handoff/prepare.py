"""Turn a session into a private task: `prepare_handoff`, the user's consent, `submit_handoff`.

Preparing sends and stores no part of the task. The files and the conversation that the preview
describes are held in memory, so later edits do not travel unseen.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from peer.bus.mail.updates import flush_outbox
from peer.coding.handoff.destination import (
    choose_destination,
    require_trusted_recipient,
)
from peer.coding.handoff.returned_turns import OMISSIONS_HEADING, insert_returned_turns
from peer.coding.handoff.source import HandoffSource, select_source
from peer.coding.sessions.export import export_conversation
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.coding.tasks.progress.machines import reports_sandbox
from peer.coding.tasks.repository.uncommitted import capture_uncommitted, describe_snapshot
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.session_tasks import SessionTaskStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.prepare import PreparedTasks, prepare_tasks
from peer.coding.tasks.submission.request import SHELL_CHANNELS, Channel, NewTask
from peer.coding.tasks.submission.submit import SubmittedTasks, submit_tasks
from peer.coding.tasks.task_paths import CONVERSATION
from peer.coding.tasks.transfer.submissions import send_submissions
from peer.coding.tasks.wire.tasks import AGENT
from peer.engines.environment import record_user_environment
from peer.engines.export.masking import create_mask
from peer.engines.export.reader import describe_error
from peer.engines.interface.conversation import (
    Conversation,
    ConversationEntry,
    format_conversation,
)
from peer.engines.omissions import format_omissions
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count, one_line
from peer.trust.policy import list_own_machines
from soma_protocol import wire
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_KEY_PREFIX = "handoff:"
_LIMIT_NOTICES = tuple(map(describe_error, ("rate_limit", "billing_error", "usage_limit_exceeded")))


class PreparedHandoff(NamedTuple):
    """A handoff that is ready for `submit_handoff`.

    Attributes:
        request: Its task.
        source: Its session.
        steps: The preview, as imperative phrases. It is empty for a repeated request.
        warnings: Facts that may change the user's decision.
    """

    request: PreparedTasks
    source: HandoffSource
    steps: Sequence[str] = ()
    warnings: Sequence[str] = ()


def prepare_handoff(
    peer: LocalPeer, text: str, options: TaskOptions, channel: Channel, *, session: str = ""
) -> PreparedHandoff:
    """Choose a session and its destination, and capture its conversation and files.

    Args:
        peer: The submitting peer, with its caller.
        text: A note for the agent, or "".
        options: The user's choices. `repo` defaults to the current directory.
        channel: The kind of interface through which the request arrived.
        session: The session's name, or "" to choose one.

    Raises:
        UsageError: The session is ambiguous or already handed off, or cannot be sent.
        NotFoundError: The session is unknown.
        HumanNeededError: The caller or the recipient is not permitted, or no agent is ready.
    """
    if options.no_sandbox:
        raise UsageError("a handoff always runs in the sandbox; remove no_sandbox")
    source = select_source(peer, options.repo or os.curdir, session)
    if text and (peer.caller.is_agent or get_agent_name(peer.caller)):
        text = create_mask(peer, source.root)(text)
    options = replace(options, repo=source.root, uncommitted=True, private=True)
    if active := [task for task in _list_handoffs(peer, source) if task.is_handed_off]:
        key = _compute_key(peer, source, text, options, capture_uncommitted(peer, source.root).tree)
        _refuse_second_handoff(peer, source, key)
        repeated = NewTask(active[0].text, AGENT, active[0].options)
        request = prepare_tasks(peer, repeated, channel, key=key, origin=active[0].origin)
        return PreparedHandoff(request, source)
    conversation = _export(peer, source)
    if source.session is None and not text.strip():
        raise UsageError(
            f"no recent session was found in {source.root}",
            'name one with --session, or send only the files: `peer handoff "WHAT TO DO"`',
        )
    if channel in SHELL_CHANNELS:
        record_user_environment(peer)  # This machine's engines depend on it.
    is_limited = _is_limited(source, conversation)
    chosen, warnings = choose_destination(peer, options, source.program, is_limited=is_limited)
    if conversation.entries and chosen.on != peer.name and not peer.is_encrypted:
        raise UsageError(
            "this network is not encrypted, so its shared folder would expose the conversation",
            f"stay here with `peer handoff {peer.name}`, or use `peer do --uncommitted TEXT`",
        )
    # The text appears in lists and notifications, so it has nothing from the conversation.
    title = text.strip() or f"Continue the unfinished change in {os.path.basename(source.root)}"
    origin = TaskOrigin(is_handoff=True, source_session=source.session)
    request = prepare_tasks(peer, NewTask(title, AGENT, chosen), channel, origin=origin)
    request.key = _compute_key(peer, source, text, options, request.snapshots[source.root].tree)
    request.omissions += conversation.omissions
    omitted = list(format_omissions(conversation.omissions))
    if conversation.entries:
        transcript = format_conversation(conversation.entries)
        if omitted:  # The prompt always quotes the last entry.
            notice = ConversationEntry("notice", "\n".join([OMISSIONS_HEADING, *omitted]))
            transcript += format_conversation([notice])
        request.input_files[CONVERSATION] = transcript.encode(errors="replace")
    else:
        advice = "" if text else "; add a note that says what to do"
        warnings.append(f"the agent gets no conversation{advice}")
    warnings += _list_warnings(peer, source, chosen, is_limited=is_limited)
    warnings = [*omitted, *warnings, *request.warnings]
    warnings = [warning.replace("\n", "; ") for warning in warnings]
    steps = list(_list_steps(peer, source, conversation, request))
    return PreparedHandoff(request, source, steps, list(dict.fromkeys(warnings)))


def submit_handoff(peer: LocalPeer, handoff: PreparedHandoff) -> SubmittedTasks:
    """Add a handoff's task, or finish sending it if an interrupted call has added it.

    Returns:
        The task, with the warnings that the preview did not have.

    Raises:
        UsageError: The task is invalid, or the session has been handed off since the preview.
        HumanNeededError: Policy forbids the task.
    """
    session = handoff.source.session

    def link_session(task: Task) -> None:
        require_trusted_recipient(peer, task.options.on)
        _refuse_second_handoff(peer, handoff.source, task.key)
        if session and session.id:
            peer.home[SessionTaskStore].add_task(task.id, session.id, 0)
            peer.home[AgentSessionStore].dismiss_alert(session.id)

    submitted = submit_tasks(peer, handoff.request, in_transaction=link_session)
    warnings = [warning for warning in submitted.warnings if warning not in handoff.warnings]
    if not submitted.is_new:
        [task] = submitted.tasks
        if task.state == "submitted":
            flush_outbox(peer, [*send_submissions(peer), task.coordinator])
        warnings.append(
            "this session is already handed off, without any later messages; add those with "
            f"`peer task tell {task.id[:8]} TEXT`"
        )
    return submitted._replace(warnings=warnings)


def _export(peer: LocalPeer, source: HandoffSource) -> Conversation:
    if source.session is None:
        return Conversation()
    conversation = export_conversation(peer, source.program, source.session.handle, source.root)
    return insert_returned_turns(peer, _list_handoffs(peer, source), conversation)


def _is_limited(source: HandoffSource, conversation: Conversation) -> bool:
    """Return whether a usage limit ended the last turn, even if no tick has noticed it yet."""
    for entry in reversed(conversation.entries):
        if entry.kind in ("agent", "call"):
            break
        if entry in _LIMIT_NOTICES:
            return True
    return source.state == "limited"


def _list_handoffs(peer: LocalPeer, source: HandoffSource) -> list[Task]:
    """Return all handoffs of a source's conversation, including those of its earlier runs."""
    return peer.home[TaskStore].list_by_key_prefix(_compute_key_prefix(source))


def _refuse_second_handoff(peer: LocalPeer, source: HandoffSource, key: str | None) -> None:
    for task in _list_handoffs(peer, source):
        if task.is_handed_off and task.key != key:
            raise UsageError(
                f"this session is already handed off as task {task.id[:8]}",
                f"run `peer handoff back {task.id[:8]}` first, or `peer task cancel {task.id[:8]}`",
            )


def _compute_key_prefix(source: HandoffSource) -> str:
    session = source.session
    identity = session and (session.program, session.handle or session.id)
    return f"{_KEY_PREFIX}{_hash(source.root, identity)}:"


def _compute_key(
    peer: LocalPeer, source: HandoffSource, text: str, options: TaskOptions, tree: str
) -> str:
    """Identify a request. The conversation does not count, as the command itself can extend it."""
    ended = [task.id for task in _list_handoffs(peer, source) if not task.is_handed_off]
    return _compute_key_prefix(source) + _hash(text, wire.dump_changed(options), tree, ended[-1:])


def _hash(*values: object) -> str:
    return hashlib.sha256(json.dumps(values).encode()).hexdigest()[:20]


def _list_steps(
    peer: LocalPeer, source: HandoffSource, conversation: Conversation, request: PreparedTasks
) -> Iterator[str]:
    options = request.tasks[""].options
    if source.session:
        yield f"hand off the session {source.describe(peer.clock.wall_ms())}"
    yield f"continue with {options.engine} on {options.on or 'this machine'}"
    if conversation.entries:
        messages = [entry for entry in conversation.entries if entry.kind in ("user", "agent")]
        opening = f', from "{one_line(messages[0].text, 40)}"' if messages else ""
        yield f"send {format_count(len(messages), 'message')}{opening}"
    snapshot = request.snapshots[source.root]
    files = format_count(len(snapshot.changes), "file")
    yield f"send the repository {source.root}, with uncommitted changes in {files}"
    yield from map(str.strip, describe_snapshot(snapshot, "")[1:])
    if options.send_copies:
        yield "send the ignored files that .peer.toml copies, and your own instructions and skills"


def _list_warnings(
    peer: LocalPeer, source: HandoffSource, options: TaskOptions, *, is_limited: bool
) -> Iterator[str]:
    engine = options.engine.partition(":")[0]
    if source.program not in ("", engine):
        yield f"the work moves from {source.program} to {engine}, so another vendor may see it"
    elif is_limited:
        yield f"{engine} is at its usage limit; on the same account, the task has to wait"
    if options.on == peer.name:
        yield "the task runs here, so this machine has to stay awake"
    elif options.on not in list_own_machines(peer):
        yield f"{options.on} is a teammate's machine, whose user can read all of this"
    if options.on != peer.name and not reports_sandbox(peer, options.on):
        yield (
            f"{options.on} has not reported a working sandbox, without which the task cannot run "
            "commands and may fail; run `peer doctor --fix` there"
        )
    if is_limited and source.state not in ("ended", "dead"):
        yield "the session may continue by itself when its limit resets; press Esc there"
    if source.state == "busy" and not (is_limited or peer.caller.is_agent):
        yield "the session is still working; interrupt it, because its later steps are not sent"
