"""The tick's jobs for sessions. Their checks query the tables without loading the stores."""

from __future__ import annotations

from peer.service.tick.jobs import Job, Tick


def _may_withhold_wakes(tick: Tick) -> bool:
    home = tick.peer.home
    query = "SELECT 1 FROM agent_wake_cause WHERE withheld IS NOT NULL LIMIT 1"
    return bool(home.db.read_cached(query) or home.problems.get_subjects("withheld_wake"))


def _update_wake_problems(tick: Tick) -> None:
    from peer.coding.sessions.runtime.withheld import update_wake_problems

    update_wake_problems(tick.peer)


def _prune_sessions(tick: Tick) -> None:
    from peer.coding.sessions.runtime.registry import prune_sessions

    with tick.peer.home.transaction():
        prune_sessions(tick.peer)


def _has_working_session(tick: Tick) -> bool:
    query = "SELECT 1 FROM agent_session WHERE ended_at IS NULL AND (stuck <> '' OR state = 'busy')"
    return bool(tick.peer.home.db.read_cached(query))


def _end_dead_sessions(tick: Tick) -> None:
    from peer.coding.sessions.runtime.registry import end_dead_sessions

    end_dead_sessions(tick.peer)  # This starts the delay of the notification about them.


RETENTION = (Job("old sessions", _prune_sessions),)
WRITTEN = (Job("wake problems", _update_wake_problems, _may_withhold_wakes, acts=False),)
ENDED = (Job("dead sessions", _end_dead_sessions, _has_working_session, acts=False),)
