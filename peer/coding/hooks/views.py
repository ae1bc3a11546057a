"""Show sessions, tasks and pools in the views. A home without tasks loads no code for them."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence

from peer.coding.forge.schedule import is_watching, list_poll_times
from peer.coding.sessions.action_items import list_stuck_session_items
from peer.coding.sessions.listing import Session, format_short_table, list_sessions
from peer.coding.tasks.task_paths import get_skills_dir
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.formatting.status import FACT_INDENT, format_fact
from peer.interfaces.views.hooks import (
    MemberListing,
    StatusPlace,
    ViewHooks,
)
from peer.interfaces.views.models import Status
from peer.interfaces.views.sections import Section
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.goals import load_effective_charters

_DAILY_COUNTS = ("to_answer", "to_review", "to_accept", "held", "to_merge", "done", "failed")


def _has_tasks(peer: LocalPeer) -> bool:
    """Return whether a home has a task, its own or as a standby, or the usage of a deleted one."""
    return any(
        peer.home.db.read_cached(f"SELECT 1 FROM {table} LIMIT 1")
        for table in ("task", "task_standby", "run WHERE turn_id = 0 AND is_own")
    )


def _has_added_skills(peer: LocalPeer) -> bool:
    charters = load_effective_charters(peer.home, peer.identity.network)
    has_folder = peer.folder is not None and os.path.lexists(get_skills_dir(peer.folder))
    return has_folder or any(charter.skills for charter in charters)


class CodingViewHooks(ViewHooks):
    """The sessions, tasks, skills and pools, and the work of other members."""

    def fetch_updates(self, peer: LocalPeer) -> str | None:
        """Tick if tasks on other machines may have changed."""
        if not _has_tasks(peer):
            return None
        from peer.coding.tasks.syncing import sync_tasks

        return sync_tasks(peer)

    def refresh(self, peer: LocalPeer) -> None:
        """Make the merge state and the `peer/` branches follow git. Cheap if no ref has moved."""
        if peer.home.db.read_cached("SELECT 1 FROM merge_queue LIMIT 1"):
            from peer.coding.code.results import refresh_results

            refresh_results(peer)

    def list_action_items(self, peer: LocalPeer, *, summarize: bool) -> Iterator[ActionItem]:
        """Yield the stuck sessions, the tasks and results that wait, and the stopped polls."""
        yield from list_stuck_session_items(peer)
        if _has_tasks(peer):
            from peer.coding.code.views.result_items import list_result_items
            from peer.coding.tasks.views.task_items import list_task_items

            yield from list_task_items(peer, summarize=summarize)
            yield from list_result_items(peer, summarize=summarize)
        if list_poll_times(peer.home.db):
            from peer.coding.forge.views import list_stale_poll_items

            yield from list_stale_poll_items(peer)

    def revise_action_items(self, peer: LocalPeer, items: list[ActionItem]) -> list[ActionItem]:
        """Add the unusable skills and the stalls that no item explains, and hide untrusted text."""
        if _has_added_skills(peer):
            from peer.coding.tasks.views.skills import list_skill_items

            items = [*items, *list_skill_items(peer)]
        if not _has_tasks(peer):
            return items
        from peer.coding.tasks.views.progress import add_progress_items
        from peer.coding.tasks.views.questions import restrict_to_caller

        return [restrict_to_caller(peer, item) for item in add_progress_items(peer, items)]

    def describe_status(self, peer: LocalPeer) -> Row:
        """Return the cluster's live `sessions`, the fields about tasks, and the `pools`."""
        sessions = [session.to_json() for session in list_sessions(peer)]
        return {"sessions": sessions, **_describe_tasks(peer), **_describe_pools(peer)}

    def format_status(self, status: Status) -> Mapping[StatusPlace, Iterable[str]]:
        """Return the numbers of tasks, whether this machine may sleep, the pools and sessions."""
        details = status.details
        work = []
        pools: Iterable[str] = ()
        if details["tasks"]:
            from peer.coding.tasks.formatting.status import format_task_counts

            work.append(format_fact("tasks", format_task_counts(details)))
        if summary := details["start_summary"]:
            work.append(" " * FACT_INDENT + summary)
        if details["pools"]:
            from peer.coding.pools.views import format_pools

            pools = format_pools(details["pools"], "  pool       ")
        sessions = format_short_table([*map(Session.from_row, details["sessions"])])
        return {"work": work, "members": pools, "tables": sessions}

    def list_briefing_sections(self, peer: LocalPeer) -> Iterable[Section]:
        """Return the tasks that the calling session has submitted."""
        if not _has_tasks(peer):
            return ()
        from peer.coding.delegation.briefing import describe_session_tasks

        return [describe_session_tasks(peer)]

    def extend_members(self, peer: LocalPeer, listing: MemberListing) -> None:
        """Add the engines that members offer, the work that they have announced, and the pools."""
        from peer.coding.pools.views import add_pools
        from peer.coding.tasks.views.members import add_engines_and_work

        add_engines_and_work(peer, listing)
        add_pools(peer, listing)

    def describe_exposure(self) -> Sequence[str]:
        """Name the kinds of data that come with tasks, and the access that instructs agents."""
        return [
            "the repositories of any tasks for it or its squads, with their history",
            "any files sent with --send-copies; replace the secrets in them",
            "any write access to repositories that you watch, which can instruct your agents",
        ]


def _describe_tasks(peer: LocalPeer) -> Row:
    """Return the fields about tasks.

    Returns:
        `tasks` counts each of them once: as `stalled` or `unknown`, or else by state.
        `may_sleep` is whether work is pending, and all of it is confirmed to run on other
        machines; `start_summary` explains that, or is None without pending work.
        `recent_tasks` has the outcomes, tokens and dollars of the last day.
    """
    if not (is_watching(peer.home.db) or _has_tasks(peer)):
        counts = dict.fromkeys(_DAILY_COUNTS, 0)
        return {
            "tasks": {},
            "may_sleep": False,
            "start_summary": None,
            "recent_tasks": {**counts, "tokens": 0, "cost": 0.0},
        }
    from peer.coding.tasks.progress.start import assess_start
    from peer.coding.tasks.views.task_items import summarize_last_day
    from peer.coding.tasks.views.tasks import count_displayed_states

    start = assess_start(peer)
    return {
        "tasks": count_displayed_states(peer),
        "may_sleep": start.may_sleep,
        "start_summary": None if start.stage == "idle" else start.summary,
        "recent_tasks": summarize_last_day(peer),
    }


def _describe_pools(peer: LocalPeer) -> Row:
    """Return the `pools`, each with the names of its running `workers`."""
    roster = get_authorization(peer).roster
    if roster is None or not roster.pools:
        return {"pools": []}
    from peer.coding.pools.views import list_pools

    return {"pools": list_pools(peer)}
