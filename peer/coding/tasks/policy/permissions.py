"""Decide which tasks may run on the local peer, and which need a steward's approval.

Charters set a verdict for the effect `run` per method, and the strictest one applies. A skill also
counts as `agent`, and a check as `shell`. Without a rule, built-in methods and agents are allowed,
and `shell` follows the setting `work.shell`. A shell command that an agent submits needs approval
for exactly that command. A subtask never has more permissions than its parent, and an agent may
modify only its own subtasks. Everything is evaluated again when a task starts.

For a task from another peer, `peer.trust.policy` also judges its submitter, its coordinator and the
authors of the unmerged commits in its base. One approval covers its text, setup and checks, and all
its attempts here. Unless the policy lets it act as this peer, its agent can access only its
directory and public knowledge. The same applies to a local task once another peer has worked on it.

`confinement` decides how a task's commands are sandboxed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.lifecycle.methods import list_methods, uses_agent
from peer.coding.tasks.policy.provenance import (
    classify_for_tasks,
    get_calling_task,
    is_approved,
    list_commands,
    list_involved_peers,
    name_approval,
)
from peer.coding.tasks.policy.workers import accepts_tasks, describe_non_worker
from peer.coding.tasks.settings import CUSTOM_METHODS
from peer.coding.tasks.storage.options import (
    DEFAULT_TASK_OPTIONS,
    USER_ORIGIN,
    TaskOptions,
    TaskOrigin,
)
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import TaskRequest
from peer.coding.tasks.wire.tasks import (
    AGENT,
    BUILTIN_METHODS,
    LOCAL_ONLY_METHODS,
    MAX_SUBTASK_DEPTH,
    PLAN,
    SHELL,
    is_method_name,
)
from peer.engines.settings import WORK
from peer.engines.wire import AccessLevel
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.approvals import signed
from peer.trust.approvals.kinds import (
    load_digests,
)
from peer.trust.approvals.store import ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import PolicyDecision, evaluate_run_policy
from peer.trust.governance.escalations import compose_automatic
from peer.trust.governance.squads import is_pool_worker, list_common_squads
from peer.trust.policy import Action, Party, Verdict, classify, decide, is_allowed
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.governance.effective import RUN_EFFECT
from soma_protocol.records import replace


def authorize_task(
    peer: LocalPeer,
    method: str,
    parent: Task | None,
    options: TaskOptions = DEFAULT_TASK_OPTIONS,
    origin: TaskOrigin = USER_ORIGIN,
) -> PolicyDecision:
    """Check that a task may be added, and return whether it needs approval first.

    Args:
        peer: The local peer.
        method: The method that will run the task.
        parent: The task whose agent submits this one, or None for the user or another peer.
        options: The task options.
        origin: The task's origin.

    Returns:
        The policy decision. The verdict `approve` means that a steward must approve the task.

    Raises:
        HumanNeededError: Policy forbids the task, or an agent may not submit it.
        UsageError: The options conflict, or shell tasks are disabled.
    """
    if options.no_sandbox and origin.by_agent:
        raise HumanNeededError("an agent's tasks always run in the sandbox; remove --no-sandbox")
    if options.every and (origin.by_agent or parent is not None):
        raise HumanNeededError("only the user can add recurring tasks; remove --every")
    if origin.forbids(Action.USE_PRIVATE_FILES) and (options.no_sandbox or options.send_copies):
        raise UsageError(
            "a task from an issue runs in the sandbox, without your private files",
            f"remove {'--no-sandbox' if options.no_sandbox else '--send-copies'}",
        )
    if options.no_sandbox and options.is_remote:
        raise UsageError("--no-sandbox applies only to local tasks; remove it or the destination")
    if parent is not None:
        if parent.method == PLAN:
            raise HumanNeededError(
                "a plan's tasks need the user's acceptance; put this in the plan"
            )
        if method == PLAN:
            raise HumanNeededError("a task cannot ask for a plan; do the work in this task")
        if get_access_level(peer, parent) != "own":
            raise HumanNeededError(
                "a task that involves an agent, another peer or a forge cannot add subtasks"
            )
        if parent.depth >= MAX_SUBTASK_DEPTH:
            raise HumanNeededError(
                f"subtasks can be nested at most {MAX_SUBTASK_DEPTH} deep; do the work in this task"
            )
        if options.check not in ("", parent.options.check):
            raise HumanNeededError(
                "a subtask can use only the check of its parent task; remove --check"
            )
    decision = _evaluate_run_policy(
        peer, method, options, origin, is_from_agent=parent is not None, is_remote=options.is_remote
    )
    _reject_if_forbidden(decision)
    needs_approval = options.is_remote or decision.verdict == "approve"
    _reject_unseen_files(method, options, needs_approval=needs_approval)
    return decision


def check_predecessors(peer: LocalPeer, parent: Task, predecessors: Sequence[Task]) -> None:
    """Check that a subtask waits only for tasks that descend from the same root as its parent.

    Otherwise the parent could read an unrelated task's result through the subtask, which receives
    the results of its predecessors.

    Args:
        peer: The local peer.
        parent: The task whose agent submits the subtask.
        predecessors: The tasks that the subtask would wait for.

    Raises:
        HumanNeededError: A predecessor belongs to an unrelated task.
    """
    root = peer.home[TaskStore].list_ancestry(parent)[-1]
    if any(peer.home[TaskStore].list_ancestry(task)[-1].id != root.id for task in predecessors):
        raise HumanNeededError(
            "a subtask can wait only for related tasks; name tasks that you added"
        )


def _reject_if_forbidden(decision: PolicyDecision) -> None:
    """Raise HumanNeededError if policy forbids a task."""
    if decision.verdict == "forbidden":
        raise HumanNeededError(f"{decision.rule}; only a steward can change that")


def _evaluate_run_policy(
    peer: LocalPeer,
    method: str,
    options: TaskOptions,
    origin: TaskOrigin,
    *,
    is_from_agent: bool,
    is_remote: bool = False,
    parties: Sequence[str] = (),
    check_method: str = SHELL,
) -> PolicyDecision:
    """Combine the charters' verdict on a method with the default rules and the user's settings.

    A check follows the rule for `check_method`.
    """
    methods = [method]
    if uses_agent(peer, method):
        methods.append(AGENT)
    if options.check:
        methods.append(check_method)
    decision = evaluate_run_policy(peer, methods)
    is_shell_enabled = peer.settings[WORK].shell == "yes"
    if decision.verdict in ("approve", "forbidden"):
        return decision
    if origin.approval_reason:
        return PolicyDecision("approve", RUN_EFFECT, method, origin.approval_reason)
    # No steward is asked about a shell task while shell tasks are disabled.
    for address in parties if method != SHELL or is_shell_enabled or is_remote else ():
        if reason := _get_approval_reason(
            peer, method, address, runs_code=bool(options.check or options.repo)
        ):
            return PolicyDecision("approve", RUN_EFFECT, methods[-1], reason)
    if method != SHELL or is_remote:
        return decision
    if is_from_agent and not (is_shell_enabled and _has_shell_rule(peer)):
        return PolicyDecision("approve", RUN_EFFECT, SHELL, "an agent requested a shell command")
    if not is_shell_enabled:
        raise UsageError(
            "shell tasks are disabled; enable them with `peer config set work.shell yes`"
        )
    return decision


def admit_foreign_task(peer: LocalPeer, task: Task) -> str:
    """Check a task that another peer has submitted or assigned here, inside a transaction.

    Returns:
        The rule that requires a steward's approval, which has been requested, or else "".

    Raises:
        UsageError: The task is refused without asking a steward.
        HumanNeededError: Policy forbids the task.
    """
    _require_worker(peer, task)
    options = task.options
    runs_here = task.is_replica or peer.full_address(options.on or "") == peer.address
    # The command could run untrusted code from the repository.
    if options.repo and task.method in (*BUILTIN_METHODS, SHELL, *peer.settings[CUSTOM_METHODS]):
        raise UsageError(f"method {task.method} cannot be used with a repository")
    is_available = task.method in list_methods(peer) if runs_here else is_method_name(task.method)
    if task.method in LOCAL_ONLY_METHODS:
        raise UsageError(f"method {task.method[:40]!r} is not available to other peers")
    if not is_available:
        raise UsageError(f"method {task.method[:40]!r} is not available on {peer.name}")
    _reject_unseen_files(task.method, options, needs_approval=True)
    if not runs_here and _may_run_freely(peer, [task.submitter]) and not list_commands(peer, task):
        return ""  # This peer only coordinates. The worker decides for itself.
    decision = _evaluate_task(peer, task, is_remote=not runs_here)
    _reject_if_forbidden(decision)
    if decision.verdict != "approve" or is_approved(peer, task):
        return ""
    if len(peer.home[ApprovalStore].list_open()) >= limits.held_tasks_max:
        # The remaining room is for local requests.
        raise UsageError("too many tasks are waiting for a steward's approval")
    request_run_approval(peer, task, decision)
    return decision.rule


def _find_refusal(peer: LocalPeer, task: Task) -> str:
    """Return why this machine takes no task from a task's peers, even with an approval, or ""."""
    # A coordinator can name any submitter, so both have to qualify.
    addresses = sorted({task.submitter, task.coordinator} - {""}) if task.is_foreign else []
    if not all(accepts_tasks(peer, peer.name, address) for address in addresses):
        return describe_non_worker(peer.name)
    for address in (*addresses, *task.code.authors) if addresses else ():
        if decide(Action.RUN_TASK, [classify(peer, address)]) == Verdict.DENY:
            return f"{peer.name} runs no work of {peer.short_name(address)}"
    return ""


def _require_worker(peer: LocalPeer, task: Task) -> None:
    """Raise UsageError if this machine takes no tasks from a task's machine."""
    if refusal := _find_refusal(peer, task):
        raise UsageError(refusal)


def _evaluate_task(peer: LocalPeer, task: Task, *, is_remote: bool = False) -> PolicyDecision:
    """Return the policy's decision on a stored task, given the peers that control what it runs."""
    parties = {task.submitter, task.coordinator} - {""}
    options = task.options
    if parties:
        parties |= {*task.code.authors} - {peer.address}
        options = replace(options, check=list_commands(peer, task))
    return _evaluate_run_policy(
        peer,
        task.method,
        options,
        task.origin,
        is_from_agent=task.depth > 0,
        is_remote=is_remote,
        parties=sorted(parties),
        # Within a squad, sandboxed setup and checks are as free as agents.
        check_method=AGENT if _may_run_freely(peer, parties) else SHELL,
    )


def _may_run_freely(peer: LocalPeer, addresses: Iterable[str]) -> bool:
    return is_allowed(Action.RUN_TASK, (classify_for_tasks(peer, address) for address in addresses))


def find_missing_approval(
    peer: LocalPeer, task: Task, *, runs_here: bool = False
) -> PolicyDecision | None:
    """Return the decision that keeps a task's commands from running here, or None if they may.

    A coordinator calls this before a baseline or a check, because a rebase can change them.

    Raises:
        UsageError: The task itself would run here (`runs_here`), and shell tasks are disabled.
    """
    if refusal := _find_refusal(peer, task):
        return PolicyDecision("forbidden", RUN_EFFECT, task.method, refusal)
    decision = _evaluate_task(peer, task, is_remote=not runs_here)
    is_blocked = decision.verdict == "forbidden" or (
        decision.verdict == "approve" and not is_approved(peer, task)
    )
    return decision if is_blocked else None


def _reject_unseen_files(method: str, options: TaskOptions, *, needs_approval: bool) -> None:
    if method == SHELL and options.files and needs_approval:
        raise UsageError(
            "a shell task that needs approval cannot have attachments, because the steward would "
            "not see them; put everything into the command"
        )


def _get_approval_reason(peer: LocalPeer, method: str, address: str, *, runs_code: bool) -> str:
    """Return why a task from another peer needs approval, or an empty string if it does not."""
    party = classify_for_tasks(peer, address)
    is_costly = runs_code or uses_agent(peer, method) or method == "sleep"
    action = Action.RUN_TASK if is_costly else Action.RUN_BUILTIN
    if is_allowed(Action.RUN_SHELL if method == SHELL else action, [party]):
        return ""
    if method == SHELL:
        return f"{address} requested a shell command"
    if party == Party.GUEST:
        return f"{address} shares no squad with {peer.name}"
    return f"{address} is {'in another cluster' if party == Party.LINKED else 'not a member'}"


def list_shared_squads(peer: LocalPeer, address: str) -> set[str]:
    """Return the squads that contain both the local peer and the peer with this full address."""
    return set(list_common_squads(peer, [address]))


def get_access_level(peer: LocalPeer, task: Task) -> AccessLevel:
    """Return how much a task's agent may access, given the peers that influenced the task.

    Returns:
        `own` to act as the local peer, or `folder` for only its directory and public knowledge.
    """
    if task.is_auxiliary:  # Otherwise, its agent could land changes through a subtask.
        return "folder"
    if task.origin.forbids(Action.ACT_AS_PEER):
        return "folder"
    squads = set() if task.origin.by_agent else {*peer.settings[WORK].trusted_squads.split()}
    addresses = list_involved_peers(peer, task)
    parties = task.origin.parties | {classify_for_tasks(peer, address) for address in addresses}
    is_accepted = all(list_shared_squads(peer, address) & squads for address in addresses)
    return "own" if is_allowed(Action.ACT_AS_PEER, parties, is_accepted=is_accepted) else "folder"


def _has_shell_rule(peer: LocalPeer) -> bool:
    """Return whether a charter has a rule for `shell` itself, rather than only a wildcard."""
    rules = [rule for charter in get_authorization(peer).policy.charters for rule in charter.policy]
    return any((rule.effect, rule.kind) == (RUN_EFFECT, SHELL) for rule in rules)


def request_run_approval(peer: LocalPeer, task: Task, decision: PolicyDecision) -> None:
    """Ask the stewards to approve a task. Must be called inside a transaction.

    Args:
        peer: The local peer.
        task: The task, whose text, method, setup and checks the stewards see.
        decision: The policy decision that requires the approval.

    Raises:
        HumanNeededError: Too many requests are already waiting, or this is a pool worker (POOL-50).
        UsageError: The task is too long for a request.
    """
    if is_pool_worker(peer.name):
        raise HumanNeededError(
            f"a pool worker cannot ask for a steward's approval ({decision.rule}); "
            "send the task to a permanent member with --on NAME"
        )
    name = name_approval(peer, task)
    if "open" in load_digests(peer, RUN_EFFECT, name).values():
        return
    commands = list_commands(peer, task)
    request = TaskRequest(task=task.id, method=task.method, text=task.text, check=commands)
    try:
        item = compose_automatic(peer, request)
    except ValueError as error:
        raise UsageError(f"cannot ask a steward's approval for this task: {error}") from error
    if reason := signed.find_refusal_reason(peer, item):
        raise HumanNeededError(reason)
    signed.hold_for_approval(peer, item, peer.address, decision, subject=name)
    signed.send_to_stewards(peer)


def authorize_start(peer: LocalPeer, task: Task) -> bool:
    """Return whether the current policy allows a task that a worker has just claimed to start.

    If not, the task is held for a steward's approval or failed permanently.
    """
    home = peer.home
    now_ms = peer.clock.wall_ms()
    try:
        _require_worker(peer, task)
        decision = _evaluate_task(peer, task)
        _reject_if_forbidden(decision)
        if decision.verdict != "approve" or is_approved(peer, task):
            return True
        with home.transaction():
            if task.is_replica:  # The next assignment requests the approval.
                transitions.end_assignment(peer, task, "decline", decision.rule)
            elif home[TaskStore].apply_event(
                task, "released", now_ms, awaiting_approval=True, reason=""
            ):
                request_run_approval(peer, task, decision)
    except SomaError as error:
        reason = one_line(str(error), 300)
        with home.transaction():
            if task.is_replica:
                transitions.end_assignment(peer, task, "refuse", reason)
            else:
                home[TaskStore].apply_event(task, "failed permanently", now_ms, reason=reason)
    return False


def is_sandbox_disabled(peer: LocalPeer, task: Task) -> bool:
    """Return whether this machine's settings let a task run unconfined, for any submitter."""
    return peer.settings[WORK].sandbox == "off" and not task.origin.requires_sandbox


def check_can_modify(peer: LocalPeer, task: Task, *, is_note: bool = False) -> None:
    """Check that the calling process may modify a task. An agent may modify only its subtasks.

    Args:
        peer: The local peer.
        task: The task to modify.
        is_note: Whether the caller only adds a note, which it may also do for its ancestors.

    Raises:
        HumanNeededError: The caller is the agent of an unrelated task.
    """
    caller = get_calling_task(peer)
    list_ancestry = peer.home[TaskStore].list_ancestry
    if caller is None:
        return
    if task.origin.review_of:
        raise HumanNeededError(f"task {task.id[:8]} is a review, which no other task may modify")
    ancestor_ids = [ancestor.row_id for ancestor in list_ancestry(task)[1:]]
    if caller.row_id not in ancestor_ids and not (
        is_note and task.row_id in [ancestor.row_id for ancestor in list_ancestry(caller)[1:]]
    ):
        raise HumanNeededError(
            f"the agent of task {caller.id[:8]} may modify only its own subtasks, not task "
            f"{task.id[:8]}"
        )


def check_calling_task(peer: LocalPeer, attempt_id: str) -> None:
    """Raise `HumanNeededError` if the agent of `TASK:ATTEMPT` is isolated, and gets no commands."""
    if get_access_level(peer, peer.home[TaskStore].get(attempt_id.partition(":")[0])) != "own":
        raise HumanNeededError(
            "the task of another peer or of an agent cannot read or add tasks and messages"
        )
