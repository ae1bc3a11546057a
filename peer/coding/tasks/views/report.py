"""The overnight report: questions and failures, the tasks that can be merged, and the other work.

Text from agents and other peers is marked as a quotation. Omitted entries are counted, with a
command that shows them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from peer.agents.status import summarize_work
from peer.coding.code.results import refresh_results
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.lifecycle.evidence import (
    derive_evidence,
    describe_evidence,
    describe_result,
    get_tests_passed,
    list_changed_tests,
    list_check_omissions,
    summarize_evidence,
)
from peer.coding.tasks.lifecycle.merge_records import (
    is_for_pull_request,
    is_stranded,
)
from peer.coding.tasks.lifecycle.review_records import find_reviewed_task
from peer.coding.tasks.progress.assess import assess_tasks, lacks_commits
from peer.coding.tasks.progress.freshness import find_commit_lag, find_record_lag, format_lag
from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.progress import summarize_incidents
from peer.coding.tasks.views.questions import is_awaiting_user
from peer.coding.tasks.views.results import (
    find_holders,
    is_unmerged,
    list_gated_paths,
    list_open_results,
    needs_acceptance,
)
from peer.coding.tasks.views.task_details import get_check_result
from peer.coding.tasks.views.tasks import describe_agent, get_displayed_state, is_hidden_task
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import (
    JsonModel,
    Row,
    format_count,
    format_minute,
    format_timestamp,
    format_usd,
    one_line,
)
from peer.interfaces.views.action_items import list_action_items, summarize_action_items
from peer.interfaces.views.activity import summarize_activity
from peer.interfaces.views.models import ActivityEntry
from peer.interfaces.views.sections import Entry, Section, format_entries
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError
from soma_protocol.records import record

MAX_SECTION_ENTRIES = 8
MAX_READY_ENTRIES = 30
_MAX_INCIDENT_ENTRIES = 12
_MAX_QUOTE_CHARS = 220
_MAX_REMEDY_CHARS = 1_000
_INDENTS = ("  ", "    ")  # For entries and for their detail lines.


@record
class WorkReport(JsonModel):
    """A report of the work done and the open problems since a given time.

    Attributes:
        outdated: The reason why the report is not up to date, or None.
        action_items: The open problems, questions and requests, each with a suggested command.
        ready: The tasks to merge, however old. Each has an `id`, `text`, `cost`, the
            exit status of its `check`, its numbers of `files` and of `added` and `removed` lines.
            Unknown values are None.
            `evidence`, `changed_tests`, `needs_acceptance` and `held_by` are as in a task.
            `gated_paths` are the files that the user has yet to accept, and `omitted` names those
            that the agent wrote but that no commit may have.
        not_ready: The unmerged results that need acceptance or are held, in the same format.
        done: The completed tasks, oldest first. Each has an `id`, `peer`, `text` and the start of
            its `result`. `evidence` is as in a task.
            `pending_action` is the user's last command that the coordinator has not confirmed.
        open: The other tasks in the same format, with the reason for their state as `result`.
            `progress` is as in a task.
        incidents: The failovers, restarts, faults and limits, oldest first. Each has a
            `kind`, a `machine`, an untrusted `text`, its first time `at` and its `tasks`.
        events: Other recent events.
        agents: The user's agents that have taken a turn. Each has a `name`, `last_turn_at`,
            `tokens`, `cost`, and its numbers of `turns` and of `failed` ones, which are None for
            an agent of another machine.
        cost: The known cost in US dollars of the tasks and turns on all of the user's machines.
        unpriced_runs: The number of their `runs` whose cost is unknown.
    """

    outdated: str | None
    peer: str
    since: str
    action_items: tuple[ActionItem, ...]
    ready: tuple[Row, ...]
    not_ready: tuple[Row, ...]
    done: tuple[Row, ...]
    open: tuple[Row, ...]
    events: tuple[ActivityEntry, ...]
    unread: int
    tokens: int
    cost: float
    runs: int = 0
    unpriced_runs: int = 0
    incidents: tuple[Row, ...] = ()
    agents: tuple[Row, ...] = ()

    def lines(self) -> Iterator[str]:
        """Yield the report as lines of text."""
        yield from format_lag(self.outdated)
        yield self._format_summary()
        urgent = [item for item in self.action_items if _is_prominent(item)]
        title = summarize_action_items(self.action_items)
        unlisted = [item for item in urgent if not self._is_listed_below(item)]
        yield from _make_item_section(title, unlisted, "! ").format_lines(*_INDENTS)

        for section in (*self._list_incident_sections(), *self._list_task_sections()):
            yield ""
            yield from section.format_lines(*_INDENTS)

        if self.agents:
            entries = [_describe_turns(agent) for agent in self.agents[:MAX_SECTION_ENTRIES]]
            section = Section("Turns", entries, len(self.agents) - len(entries), "peer agent list")
            yield from ("", *section.format_lines(*_INDENTS))

        warnings = [item for item in self.action_items if not _is_prominent(item)]
        events = [event.to_entry() for event in self.events]
        if self.unread:
            events.append(Entry(f"{format_count(self.unread, 'unread message')}: `peer inbox`"))
        if warnings or events:
            yield ""
            yield from _make_item_section("Other activity", warnings, "- ").format_lines(*_INDENTS)
            yield from format_entries(events, *_INDENTS)

        unmerged = self.ready + self.not_ready
        if any(not task["is_handoff"] for task in unmerged):
            yield from ("", "Next: review with `peer task diff`, then run `peer task merge`")
        elif unmerged:
            yield from ("", f"Next: `peer handoff back {unmerged[0]['id'][:8]}`")

    def _is_listed_below(self, item: ActionItem) -> bool:
        """Return whether the sections of results have the tasks of an action item."""
        listed = (*self.not_ready[:MAX_READY_ENTRIES], *self.done[-MAX_SECTION_ENTRIES:])
        return item.kind == "unaccepted" and set(item.tasks) <= {task["id"] for task in listed}

    def _list_incident_sections(self) -> Iterator[Section]:
        entries = []
        for incident in self.incidents[:_MAX_INCIDENT_ENTRIES]:
            ids = incident["tasks"]
            tasks = f"{len(ids)} tasks" if len(ids) > 1 else ids[0][:8]
            entries.append(Entry(f"{incident['at'][11:16]} {incident['text']} ({tasks})"))
        if entries:
            omitted_count = len(self.incidents) - len(entries)
            yield Section(
                "What happened (UTC)", entries, omitted_count, "peer status report --json"
            )

    def _list_task_sections(self) -> Iterator[Section]:
        for title, tasks in (
            ("Not ready to merge", self.not_ready),
            ("Ready to merge", self.ready),
        ):
            if tasks:
                entries = [_describe_ready_task(task) for task in tasks[:MAX_READY_ENTRIES]]
                omitted_count = len(tasks) - len(entries)
                yield Section(title, entries, omitted_count, "peer task list --limit 1000")
        unmerged_ids = {task["id"] for task in self.ready + self.not_ready}
        others = [task for task in self.done if task["id"] not in unmerged_ids]
        groups = {"Done": others, "Not done yet": list(self.open)}
        yield from (self._make_task_section(title, rows) for title, rows in groups.items() if rows)

    def _format_summary(self) -> str:
        done = format_count(len(self.done), "task") if self.done else "no tasks"
        done += " done" + summarize_evidence(task["evidence"] for task in self.done)
        if self.agents:
            counts = [agent["turns"] for agent in self.agents]
            turns = format_count(sum(count or 1 for count in counts), "turn")
            turns = f"at least {turns}" if None in counts else turns
            done = f"{turns} taken, {done}" if self.done else f"{turns} taken"
        summary = f"Since {format_minute(self.since)} UTC: {done}"
        if self.tokens or self.cost:
            cost = f"about {format_usd(self.cost)} and " if self.cost else ""
            summary += f"; agents used {cost}{self.tokens:,} tokens"
        if self.unpriced_runs:
            summary += f"; the cost of {format_count(self.unpriced_runs, 'run')} is unknown"
        return f"{summary}."

    def _make_task_section(self, title: str, tasks: Sequence[Row]) -> Section:
        """Build a section with the latest tasks, counting the earlier ones as omitted."""
        entries = []
        for task in tasks[-MAX_SECTION_ENTRIES:]:
            labels = [task["id"][:8]]
            if task["agent"]:
                labels.append(task["agent"])
            if task["progress"]["state"] in ("stalled", "unknown"):
                labels.append(task["progress"]["state"])
            elif task["state"] != "done":
                labels.append("being checked" if task["state"] == "merging" else task["state"])
            if task["evidence"]:
                labels.append(describe_evidence(task["evidence"]))
            if task.get("stranded"):
                labels.append("cannot be merged")
            if task["pending_action"] not in (None, "merged"):
                labels.append(f'"{task["pending_action"]}" is not confirmed')
            quote = f"| {task['result']}" if task["result"] else ""
            entries.append(Entry(f"{task['text']} ({', '.join(labels)})", quote))
        earlier = tasks[:-MAX_SECTION_ENTRIES]
        command = "peer task list --all" if earlier else ""
        return Section(title, entries, len(earlier), command)


def _is_prominent(item: ActionItem) -> bool:
    return item.needs_user or item.kind == "unknown_progress"


def _describe_turns(agent: Row) -> Entry:
    facts = [format_count(agent["turns"], "turn")] if agent["turns"] else []
    facts += [f"{agent['failed']} failed"] if agent["failed"] else []
    facts.append(f"last at {format_minute(agent['last_turn_at'])} UTC")
    facts += [f"about {format_usd(agent['cost'])}"] if agent["cost"] else []
    return Entry(f"{agent['name']}: {', '.join(facts)}")


def _describe_ready_task(task: Row) -> Entry:
    facts = []
    if task["files"] is not None:
        facts.append(f"{format_count(task['files'], 'file')}, +{task['added']} -{task['removed']}")
    facts.append(describe_result(task["evidence"], task["changed_tests"], task["tests_passed"]))
    if task["not_checked"]:
        count = format_count(len(task["not_checked"]), "item")
        facts.append(f"the check left out {count} (`peer task diff` lists them)")
    if task["gated_paths"]:
        facts.append(f"accept by name: {format_paths(task['gated_paths'])}")
    if task["held_by"]:
        facts.append(f"held by {task['held_by'][0][:8]}")
    if task["omitted"]:
        facts.append(f"written but not committed: {one_line(task['omitted'], 100)}")
    if task["agent"]:
        facts.append(f"by {task['agent']}")
    if task["reviewer"]:
        facts.append(f"accepted by {task['reviewer']}{', its author' * task['is_self_reviewed']}")
    if task["cost"]:
        facts.append(format_usd(task["cost"]))
    return Entry(f"{task['id'][:8]}  {one_line(task['text'], 66)}", " · ".join(facts))


def _measure_changes(peer: LocalPeer, tasks: Sequence[Task]) -> dict[str, Row]:
    """Count the changed files and lines by task ID, and record the gate's findings."""
    from peer.coding.code.merging.diff import read_task_diff
    from peer.coding.code.merging.gate import list_findings

    rows: dict[str, Row] = {}
    for task in tasks:
        with suppress(SomaError):  # A report is needed even if a repository is unusable.
            list_findings(peer, [task])
            files = read_task_diff(peer, task, with_patches=False).files
            rows[task.id] = {
                "files": len(files),
                "added": sum(file.added for file in files),
                "removed": sum(file.removed for file in files),
            }
    return rows


def _list_unmerged_rows(peer: LocalPeer, with_changes: bool) -> Iterator[Row]:
    tasks = [
        task
        for task in filter(is_awaiting_user, filter(is_unmerged, list_open_results(peer)))
        if not (is_stranded(peer, task) or is_for_pull_request(peer, task))  # These have items.
    ]
    changes = _measure_changes(peer, tasks) if with_changes and tasks else {}
    for task in tasks:
        check = get_check_result(task)
        review = task.result_metadata.review
        is_accepted = review is not None and review.verdict == "accept"
        row = dict.fromkeys(("files", "added", "removed")) | changes.get(task.id, {})
        if lacks_commits(peer, task):  # It has an action item too.
            continue
        yield row | {
            "id": task.id,
            "is_handoff": task.origin.is_handoff,
            "text": one_line(task.text, 100),
            "agent": describe_agent(peer, task),
            "evidence": derive_evidence(task),
            "tests_passed": get_tests_passed(task),
            "not_checked": [omission.subject for omission in list_check_omissions([task])],
            "changed_tests": list_changed_tests(task),
            "gated_paths": list_gated_paths(peer, task),
            "needs_acceptance": needs_acceptance(peer, task),
            "held_by": [other.id for other in find_holders(peer, [task])[task.id]],
            "omitted": task.result_metadata.omitted,
            "check": check and check["status"],
            "cost": peer.home[TaskStore].sum_task_usage(task).micro_usd / 1_000_000,
            "reviewer": peer.short_name(review.reviewer) if review and is_accepted else None,
            "is_self_reviewed": bool(review and review.is_author),
        }


def _make_item_section(title: str, items: Sequence[ActionItem], bullet: str) -> Section:
    entries = [
        Entry(
            one_line(item.text, _MAX_QUOTE_CHARS),
            f"→ {one_line(item.remedy, _MAX_REMEDY_CHARS)}",
            bullet,
        )
        for item in items[:MAX_SECTION_ENTRIES]
    ]
    return Section(title, entries, len(items) - len(entries), "peer status attention")


def build_report(
    peer: LocalPeer, hours: float, *, with_changes: bool = False, sync_warning: str | None = None
) -> WorkReport:
    """Build a report of tasks, events, cost and unresolved problems.

    Args:
        peer: The local peer.
        hours: The period to cover.
        with_changes: Whether to add diff statistics and conflicts. This runs git, which a tick
            must not.
        sync_warning: The reason why the caller could not sync the tasks first.
    """
    lag = sync_warning or find_record_lag(peer)  # A tick may catch up after the tasks are read.
    since_ms = peer.clock.wall_ms() - round(hours * HOUR_MS)
    if with_changes:
        refresh_results(peer, may_move=False)
    unmerged = [*_list_unmerged_rows(peer, with_changes)]  # The action items use its findings.
    action_items = list_action_items(peer)
    tasks = [*_list_task_rows(peer, since_ms)]

    # Sort before formatting, which drops the milliseconds.
    tasks.sort(key=lambda row: row["since"])
    tasks = [row | {"since": format_timestamp(row["since"])} for row in tasks]
    row_ids = peer.home[EventStore].list_tasks_with_incidents(since_ms)
    affected = [
        task
        for task in map(peer.home[TaskStore].get_by_row_id, row_ids)
        if not is_hidden_task(peer, task)
    ]
    usage, agents = summarize_work(peer, since_ms)
    return WorkReport(
        outdated=lag or find_commit_lag(peer),
        agents=tuple(agents),
        incidents=tuple(summarize_incidents(peer, affected, since_ms)),
        peer=peer.name,
        since=format_timestamp(since_ms),
        action_items=tuple(action_items),
        ready=tuple(row for row in unmerged if not (row["needs_acceptance"] or row["held_by"])),
        not_ready=tuple(row for row in unmerged if row["needs_acceptance"] or row["held_by"]),
        done=tuple(row for row in tasks if row["state"] == "done"),
        open=tuple(row for row in tasks if row["state"] != "done"),
        events=tuple(summarize_activity(peer, since_ms, omit_current=True)),
        unread=peer.home.messages.count_inbox(),
        **usage,
    )


def _list_task_rows(peer: LocalPeer, since_ms: int) -> Iterator[Row]:
    # A task that failed with its dependency has no action item of its own.
    blocked = [
        task for task in peer.home[TaskStore].list_by_state(("failed",)) if task.open_dependencies
    ]
    tasks = [*peer.home[TaskStore].list_recent(since_ms), *blocked]
    progress = assess_tasks(peer, tasks)
    for task in reversed(tasks):
        if (
            # An approval that this peer has requested is listed as an action item.
            not (task.awaiting_approval and (task.is_foreign or task.is_coordinated_here))
            and not find_reviewed_task(peer, task)
            and not is_hidden_task(peer, task)
        ):
            state, reason = get_displayed_state(peer, task)
            yield {
                "id": task.id,
                "peer": peer.name,
                "state": state,
                "progress": progress[task.id].to_json(),
                "evidence": derive_evidence(task),
                "since": task.since_ms,
                "text": one_line(task.text or task.method, 100),
                "agent": describe_agent(peer, task),
                "result": one_line((state == "done" and task.result) or reason, _MAX_QUOTE_CHARS),
                "pending_action": task.pending_action,
                "stranded": is_stranded(peer, task),
            }
