"""Describe a drafted plan with all that the user should know before accepting it."""

from __future__ import annotations

from peer.coding.tasks.budgets.limits import format_dollars
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission import drafts
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.tasks import AGENT
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from soma_protocol.errors import UsageError


def get_draft_details(peer: LocalPeer, task: Task) -> Row:
    """Return the IDs of a drafting task's `planned_tasks`, and its `draft` while that is open.

    The draft has its `text` and `hash`, whether it `was_shown`, and either the `error` that makes
    it invalid, or its `tasks` in the order of their dependencies and their common `terms`.
    """
    planned = [other.id for other in peer.home[TaskStore].list_by_plan(task.id)]
    if planned or not drafts.is_open_draft(task):
        return {"draft": None, "planned_tasks": planned}
    draft = drafts.load_draft(peer, task)
    row: Row = {"text": draft.text, "hash": draft.hash, "was_shown": draft.shown_hash == draft.hash}
    try:
        plan = drafts.parse_draft(peer, draft)
    except UsageError as error:
        row |= {"error": str(error), "tasks": [], "terms": {}}
    else:
        names = plan.sort_by_dependencies()
        row |= {
            "error": None,
            "tasks": [_describe_task(name, plan.tasks[name]) for name in names],
            "terms": _describe_terms(peer, task, plan.tasks[names[0]].options.plan_budget),
        }
    return {"draft": row, "planned_tasks": []}


def _describe_task(name: str, task: NewTask) -> Row:
    options = task.options
    settings = {
        "kind": "" if options.kind == "change" else options.kind,
        "level": options.level,
        "after": " and ".join(task.after),
        "method": "" if task.method == AGENT else task.method,
        **{key: getattr(options, key) for key in ("on", "squad", "engine", "model", "reviewer")},
        "review": "by you" if options.review else "",
        "priority": "" if task.priority == 2 else str(task.priority),
        "labels": " ".join(options.labels),
        "budget": format_dollars(options.budget) if options.budget else "",
    }
    return {
        "name": name,
        "text": task.text.strip(),
        "kind": options.kind,
        "after": list(task.after),
        "level": options.level,
        "check": options.check,
        "settings": ", ".join(f"{key} {value}" for key, value in settings.items() if value),
    }


def _describe_terms(peer: LocalPeer, task: Task, budget_micro_usd: int) -> dict[str, str]:
    options = task.options
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    check = queue.state.config.check if queue else ""
    budgets = [f"{format_dollars(budget_micro_usd)} in total"] if budget_micro_usd else []
    start = ", with your uncommitted changes when you accept" if options.uncommitted else ""
    terms = {
        "repository": f"{options.repo}{start}" or "none",
        "files": ", ".join(options.files),
        "budget": ", ".join(budgets) or "none set",
        "check": check and f"{check} (the repository's, for every change)",
    }
    return {name: value for name, value in terms.items() if value}
