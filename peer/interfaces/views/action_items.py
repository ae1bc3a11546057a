"""Build the one list of the things that need the user, or that the user should know about.

The status, the report, the briefing, the dashboard, the MCP server and the notifications all show
the result of `list_action_items`. Only problems are stored. All other items are derived from the
messages, documents and other data that they are about, and so disappear with their cause.

An item's text may quote agents and other peers. If the caller is an agent, the list omits the
quotations that it may not read.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from peer.bus.delivery import key_state
from peer.bus.mail.mailbox import POLL_TIMEOUT_S
from peer.home import marks
from peer.home.action_item import ActionItem
from peer.home.config.settings import describe_ignored_sections
from peer.home.encryption.keyring import (
    HoldReason,
    get_hold_reason,
    get_revived_keys,
    list_own_keys,
)
from peer.home.extension_points import list_hooks
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import ShareTimeoutError, call_with_timeout
from peer.home.storage import state_keys
from peer.home.storage.paths import diagnose_unwritable_disk
from peer.home.storage.problems import OUTAGE_REMEDY, Problem
from peer.home.storage.statistics import has_unsettled_assignment
from peer.home.text import format_count, format_timestamp, one_line
from peer.interfaces.views.approvals import list_approval_items
from peer.interfaces.views.hooks import (
    ViewHooks,
)
from peer.interfaces.views.models import make_action_item
from peer.interfaces.views.questions import list_agent_messages, list_direct_questions
from peer.membership.stewards.verify import list_signed_halts
from peer.trust.governance.authorization import get_authorization, list_ended_links
from peer.trust.governance.home_peers import has_agents, is_bridge_name
from peer.trust.governance.refresh import read_local_documents, verify_marker
from peer.trust.members import list_inbox_machines
from peer.trust.policy import WITHHELD_TEXT, is_hidden_from_caller, list_own_machines, show
from soma_protocol.errors import ShareError
from soma_protocol.messages import Escalation
from soma_protocol.names import get_worker_pool
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.agents.requests.kinds import RequestSummary
    from peer.membership.stewards.applicants import Applicant
_MAX_LISTED_TASKS = 5
_TASK_NEEDS = {
    "answer": "needs your answer",
    "review": "needs your review",
    "merge": "is ready to merge",
    "repair": "has failed or cannot start",
}
_ROTATE = "a steward must run `peer steward rotate --cluster-key`"
_RENEW = "a steward must renew the delegation (`peer steward delegate --help`)"


def list_action_items(
    peer: LocalPeer, *, summarize: bool = True, offline: bool = False
) -> list[ActionItem]:
    """Return the items that the peer's caller may see, those that need the user first.

    Args:
        peer: The local peer.
        summarize: Whether one item stands for the rest of a long list of similar ones.
        offline: Whether to leave out the items that need the shared folder.
    """
    items: list[ActionItem] = []
    if not offline:
        read_local_documents(peer)
        items += filter(None, [find_outage(peer)])
        items += _list_admissions(peer)
        items += _list_stopped_sync(peer)
    elif outage := peer.home.problems.get_outage():
        items.append(_convert_problem(peer, outage))
    items += _list_own_items(peer, summarize=summarize, offline=offline)
    for hooks in list_hooks(ViewHooks):
        items = hooks.revise_action_items(peer, items)
    items = [redact_untrusted(peer, item, item.sender) for item in items]
    if peer.caller.is_agent:
        items = list(_restrict_to_agent(peer, items))
    return sorted(items, key=lambda item: (not item.needs_user, item.severity != "critical"))


def list_share_findings(peer: LocalPeer) -> list[ActionItem]:
    """Return the items that need a look at the shared folder, for `LocalPeer.without_share`."""
    if outage := find_outage(peer):
        return [outage]
    items = _list_admissions(peer)
    if has_agents(peer) and peer.home.problems.list_open("dead_peer"):
        from peer.agents.status import list_agents
        from peer.interfaces.views.silence import list_silent_machines

        items += list_silent_machines(peer, list_agents(peer), offline=False)
    return items


def _recall_findings(peer: LocalPeer, kind: str) -> list[ActionItem]:
    return [item for item in peer.share_findings or () if item.kind == kind]


def summarize_action_items(items: Sequence[ActionItem]) -> str:
    """Return a sentence with the number of items that need the user, or else of the others."""
    if count := sum(item.needs_user for item in items):
        return f"{format_count(count, 'item needs', 'items need')} your attention."
    return f"{format_count(len(items), 'warning')}." if items else "Nothing needs your attention."


def redact_untrusted(peer: LocalPeer, item: ActionItem, author: str) -> ActionItem:
    """Tell an agent only that an untrusted author needs the user, and not in that peer's words."""
    if not is_hidden_from_caller(peer, author, item_id=item.id if author == item.sender else None):
        return item
    text = f"{author}: {item.kind.replace('_', ' ')} {WITHHELD_TEXT}"
    return replace(item, subject="", text=text, remedy="the user can run `peer status attention`")


def _restrict_to_agent(peer: LocalPeer, items: Iterable[ActionItem]) -> Iterator[ActionItem]:
    """Remove the text of questions."""
    for item in items:
        if item.kind in ("question", "more_questions") and not get_authorization(peer).is_mailbox:
            continue  # It may be another session's message (SESS-12).
        if item.kind == "question":
            yield replace(item, text=f"{item.sender} has a question for the user")
        elif item.kind in ("escalation", "agent_message"):
            text = f"{item.sender} has a message for the user"
            yield replace(item, subject="", text=text, remedy="ask your user to run `peer inbox`")
        else:
            yield item


def _list_own_items(peer: LocalPeer, *, summarize: bool, offline: bool) -> Iterator[ActionItem]:
    """Yield the items that the peer's own directory suffices for, except an outage."""
    if reason := _describe_stop(peer):
        remedy = "see `peer status` for details"
        yield make_action_item(peer, "stopped", "", reason, remedy, severity="warn")
    yield from _list_failed_tick(peer)
    agent_items = list(_list_agent_items(peer, offline=offline))
    silent = {item.subject for item in agent_items if item.kind == "silent_machine"}
    yield from agent_items
    yield from list_approval_items(peer)
    yield from list_direct_questions(peer, summarize=summarize)
    yield from list_agent_messages(peer)
    yield from _list_remote_task_items(peer, summarize=summarize)
    for hooks in list_hooks(ViewHooks):
        yield from hooks.list_action_items(peer, summarize=summarize)
    problems = [
        _convert_problem(peer, problem)
        for problem in peer.home.problems.list_open()
        if problem.kind != "outage"
        and not (problem.kind == "dead_peer" and problem.subject in silent)
        and (
            problem.kind != "new_member"
            or problem.subject in get_authorization(peer).active_members
        )
    ]
    problems += _list_escalations(peer)
    yield from sorted(problems, key=lambda item: (item.sender != peer.name, item.since))
    yield from list_key_items(peer)
    if (ignored := peer.settings.ignored_sections) and not peer.caller.is_agent:
        text, remedy = describe_ignored_sections(ignored)
        subject = " ".join(ignored)
        yield make_action_item(peer, "ignored_settings", subject, text, remedy, severity="warn")


def list_remote_tasks(
    peer: LocalPeer, *, include_finished: bool = False
) -> tuple[list[RequestSummary], list[str]]:
    """Return the listed tasks of the user's other machines, oldest first, and the gaps in them."""
    if len(list_inbox_machines(peer)) < 2 and not include_finished:
        return [], []
    from peer.agents.requests.kinds import Board, Selection
    from peer.agents.requests.listings import add_listed_tasks

    board = add_listed_tasks(peer, Board([], []), Selection((), 0 if include_finished else None))
    rows = [row for row in board.requests if include_finished or not row.is_finished]
    return sorted(rows, key=lambda row: row.created_at), board.gaps


def _list_remote_task_items(peer: LocalPeer, *, summarize: bool) -> Iterator[ActionItem]:
    """Yield other machines' tasks that need the user. None is critical: their holders notify."""
    if not peer.home.db.read_cached("SELECT 1 FROM listing WHERE finished_at IS NULL LIMIT 1"):
        return
    rows = [row for row in list_remote_tasks(peer)[0] if row.needs]
    shown = rows[:_MAX_LISTED_TASKS] if summarize and rows[_MAX_LISTED_TASKS + 1 :] else rows
    for row in shown:
        short_id = row.id[:8]
        text = f"task {short_id} on {row.holder} {_TASK_NEEDS[row.needs or 'repair']}"
        text += f" ({row.age_text})" if row.as_of else ""
        text += "" if peer.caller.is_agent else f": {one_line(row.title, 60)}"
        remedy = f"read it with `peer request show {short_id}`"
        if row.needs == "review":
            remedy += f", and accept it on {row.holder}"
        elif row.needs == "merge":
            remedy = f"on {row.holder}, run `peer task diff {short_id}`, which names the next step"
        item = make_action_item(peer, "remote_task", short_id, text, remedy, severity="warn")
        yield replace(item, since=row.updated_at)
    if omitted := len(rows) - len(shown):
        text = f"{omitted} more tasks on your other machines need you"
        remedy = "list them with `peer request list`"
        yield make_action_item(peer, "remote_task", "", text, remedy, severity="warn")


def _list_failed_tick(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield the error that ended the last tick, unless an outage or a pause explains it."""
    state = peer.home.state
    failed_ms = state.get(state_keys.LAST_TICK_AT)
    has_failed = state.get(state_keys.LAST_TICK_RESULT) == "failed"
    is_explained = peer.home.problems.get_outage() or state.has(state_keys.PAUSE_REASON)
    if has_failed and failed_ms >= state.get(state_keys.TICK_ENDED_AT) and not is_explained:
        # An unexpected error may quote another peer, so an agent does not get its text.
        error = "" if peer.caller.is_agent else f": {state.get(state_keys.LAST_TICK_ERROR)}"
        text = one_line(f"the last tick failed{error}", 300)
        remedy = "try `peer tick` again, and run `peer doctor` if it still fails"
        yield make_action_item(peer, "tick_failed", "", text, remedy, failed_ms, "critical")


def _list_stopped_sync(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item if the service or the job that the user has set up does not run the peer."""
    folder = peer.folder
    # A sandbox may hide the scheduler, and a tick should not start a process to ask it.
    if folder is None or peer.caller.is_agent or peer.is_ticking or marks.is_served(folder):
        return
    is_enabled = marks.has_mark(folder, marks.ENABLED)
    if not (is_enabled or marks.has_mark(folder, marks.SCHEDULED)):
        return
    from peer.service.scheduling.install import is_synced_in_background

    remedy = "run `peer doctor --fix`"
    if not is_synced_in_background(folder):
        text = "nothing syncs this peer: no service runs, and no job is scheduled"
        yield make_action_item(peer, "not_syncing", "", text, remedy)
    elif is_enabled:
        text = "the service is stopped"
        yield make_action_item(peer, "service_stopped", "", text, remedy, severity="warn")


def _list_agent_items(peer: LocalPeer, *, offline: bool) -> Iterator[ActionItem]:
    if has_unsettled_assignment(peer.home.db):
        from peer.interfaces.views.agents import list_unserved_items

        yield from list_unserved_items(peer)
    if has_agents(peer):
        from peer.agents.status import list_agents
        from peer.interfaces.views.agents import list_agent_items
        from peer.interfaces.views.private_insights import list_unshared_insights

        agents = list_agents(peer)
        silent: dict[str, ActionItem] = {}
        if peer.home.problems.list_open("dead_peer"):
            from peer.interfaces.views.silence import list_silent_machines

            items = list_silent_machines(peer, agents, offline=offline)
            recalled = _recall_findings(peer, "silent_machine")
            silent = {item.subject: item for item in (*items, *recalled)}
        yield from silent.values()
        covered = {agent.name for agent in agents if agent.machine in silent}
        for item in list_agent_items(peer, agents):
            if item.kind != "offline_agent" or item.subject not in covered:
                yield item
        yield from list_unshared_insights(peer)


def _convert_problem(peer: LocalPeer, problem: Problem) -> ActionItem:
    kind, author, subject, severity, text, remedy, since_ms, item_id, *_ = problem
    item = make_action_item(peer, kind, subject, show(peer, text), remedy, since_ms, severity)
    return replace(item, sender=peer.short_name(author or peer.address), id=item_id)


def find_outage(peer: LocalPeer) -> ActionItem | None:
    """Return the outage of the shared folder that is recorded or that a quick check finds."""
    if outage := peer.home.problems.get_outage():
        return _convert_problem(peer, outage)
    if peer.share_findings is not None:
        return next(iter(_recall_findings(peer, "outage")), None)
    try:
        verify_marker(peer, fail_fast=True)
    except ShareError as error:
        return make_action_item(peer, "outage", "", str(error), OUTAGE_REMEDY, severity="warn")
    return None


def _describe_stop(peer: LocalPeer) -> str | None:
    """Return why the peer cannot work, for the causes that are not stored as a problem."""
    if peer.home.state.get(state_keys.HAS_LEFT):
        return "this peer has left the network"
    if list_signed_halts(peer):
        return "this peer is halted"
    return diagnose_unwritable_disk(peer.folder) if peer.folder else None


def _list_escalations(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield the unresolved problems that other peers have reported to a steward's mailbox."""
    for topic in peer.home.escalations.list_topics(Escalation.kind):
        message = peer.home.messages.get(topic.item)
        body = load_stored_item(message.data, understood=bool(message.understood)).body
        if not topic.resolved and isinstance(body, Escalation):
            author = peer.short_name(message.author)
            yield ActionItem(
                kind="escalation",
                subject=body.key,
                severity="critical" if body.severity == "critical" else "warn",
                text=f"{author}: {' '.join(body.text.split())}",
                remedy=f"{author} suggests: {' '.join(body.remedy.split())}",
                since=format_timestamp(message.stored_at),
                sender=author,
                id=message.id,
                report_count=body.report_count,
            )


def _list_admissions(peer: LocalPeer) -> list[ActionItem]:
    """Return the pending applicants for a steward's mailbox, or an unadmitted peer's own item."""
    auth = get_authorization(peer)
    has_other_item = (
        peer.home.state.has(state_keys.HAS_LEFT, state_keys.PAUSE_REASON)
        or key_state.describe_revoked_key(peer)
        or peer.home.problems.list_open("joining")
    )
    if auth.member is None and not has_other_item:
        remedy = f"ask a steward to run `{key_state.format_admit_command(peer)}`"
        text = f"{peer.name} is not admitted yet"
        return [make_action_item(peer, "admission", peer.name, text, remedy)]
    if not auth.is_mailbox or auth.roster is None:
        return []
    if peer.share_findings is not None:
        return _recall_findings(peer, "admission")
    from peer.membership.stewards.applicants import list_applicants

    scan = partial(list_applicants, peer.share, peer.identity, auth.roster)
    try:
        applicants = call_with_timeout(scan, POLL_TIMEOUT_S, share=peer.share)
    except ShareTimeoutError:
        text = "the applicants were not read in time, so this list may be incomplete"
        remedy = "run `peer network show`, which waits for the shared folder"
        return [make_action_item(peer, "admission", "", text, remedy, severity="info")]
    except ShareError:
        return []  # The outage is reported separately.
    # A peer that still has its old key escalates the new one itself. One that lost its key cannot.
    escalated = {(item.sender, item.subject) for item in _list_escalations(peer)}
    own_machines = list_own_machines(peer)
    items = []
    for applicant in applicants:
        is_escalated = (applicant.name, f"rekey:{applicant.fingerprint}") in escalated
        has_approval = applicant.host in own_machines and not applicant.is_moving
        if not (has_approval or (applicant.member and is_escalated)):
            items.append(_make_applicant_item(peer, applicant))
    return items


def _make_applicant_item(peer: LocalPeer, applicant: Applicant) -> ActionItem:
    text = f"an applicant claims to be {applicant.name} with the new key {applicant.fingerprint}"
    remedy = f"if its owner confirms the fingerprint, run `{applicant.command}`"
    if applicant.host:
        text = f"{applicant.host} has added the agent {applicant.name}, which is not admitted yet"
        remedy = f"run `{applicant.command}`"
        if applicant.is_spare:
            text = f"{applicant.host} asks to be the standby of the agent {applicant.name}"
        elif applicant.is_moving:
            text = f"{applicant.host} asks to take over the agent {applicant.name}"
    elif not applicant.member:
        text = f"{applicant.name} is waiting to be admitted with the key {applicant.fingerprint}"
    return make_action_item(peer, "admission", applicant.name, text, remedy, applicant.at)


_HOLDS: dict[HoldReason, tuple[str, str]] = {
    "no_box": (
        "this peer has not been given the cluster key",
        f"{_ROTATE}; if that does not help, run `peer join --rekey`",
    ),
    "removed_holder": ("a removed member or steward has the cluster key", _ROTATE),
    "expired_delegate": (
        "a delegation has expired, which undid its key changes",
        f"{_RENEW}, or revoke any replaced keys and run `peer steward rotate --cluster-key`",
    ),
    "withheld_document": (
        "a missing steward document may replace the cluster key",
        "run `peer tick` on a machine that has the document",
    ),
}


def list_key_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield the reason why the peer cannot publish, and for a steward the members that left."""
    auth = get_authorization(peer)
    ended = list_ended_links(peer.home, auth.roster) if auth.is_mailbox else set()
    for cluster in sorted(ended):
        text = f"the link with {cluster} has ended; agents no longer get its insights"
        remedy = f"run `peer network link remove {cluster}`"
        yield make_action_item(peer, "departed_member", cluster, text, remedy, severity="warn")
    if not peer.is_encrypted or auth.member is None or auth.member.pool:
        return
    # An agent's sandbox hides the private keys, which says nothing about the peer.
    if (reason := get_hold_reason(peer)) and list_own_keys(peer):
        cause, remedy = _HOLDS[reason]
        text = f"no items or status updates are published, because {cause}"
        yield make_action_item(peer, "cluster_key", reason, text, remedy)
    for key, name in get_revived_keys(peer).items():
        text = f"a replaced key of {name} is valid again, so messages to {name} are held back"
        remedy = f"{_RENEW}, or run `peer member revoke -- {key}` and admit {name} again"
        yield make_action_item(peer, "cluster_key", key, text, remedy)
    for name, neighbour in peer.home.neighbours.all().items() if auth.is_mailbox else ():
        if (
            neighbour.lifecycle == "left"
            and name in auth.active_members
            and not get_worker_pool(name)
            and not any(is_bridge_name(name, cluster) for cluster in ended)
        ):
            text = f"{name} has left, but can still read newly published items and return"
            remedy = f"end its access with `peer member revoke {peer.full_address(name)}`"
            yield make_action_item(peer, "departed_member", name, text, remedy, severity="warn")
