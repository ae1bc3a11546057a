"""Format the line about tasks in `peer status`."""

from __future__ import annotations

from peer.home.text import Row, format_usd


def format_task_counts(details: Row) -> str:
    """Format the numbers of unfinished tasks, and the tasks and cost of the last day."""
    recent = details["recent_tasks"]
    current = details["tasks"]
    cost = f", for about {format_usd(recent['cost'])}" if recent["cost"] else ""
    failed = f", {recent['failed']} failed" if recent["failed"] else ""
    # A question or a review of another peer's task is not this user's to deal with.
    waiting = sum(current.get(state, 0) for state in ("open", "waiting", "needs_input", "review"))
    waiting -= recent["to_answer"] + recent["to_review"]
    unfinished = {
        "stalled": current.get("stalled", 0),
        "unknown": current.get("unknown", 0),
        "running": current.get("running", 0),
        "being checked": current.get("merging", 0),
        "with a reviewer": current.get("reviewing", 0),
        "waiting": max(waiting, 0),
        "submitted": current.get("submitted", 0),
        "to answer": recent["to_answer"],
        "to review": recent["to_review"],
        "to accept": recent["to_accept"],
        "held": recent["held"],
        "to merge": recent["to_merge"],
    }
    counts = ", ".join(f"{count} {label}" for label, count in unfinished.items() if count)
    pending = f"{counts} (`peer task list`)" if counts else "none pending"
    return f"{pending}; {recent['done']} done{failed} since yesterday{cost}"
