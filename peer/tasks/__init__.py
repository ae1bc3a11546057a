"""The task queue: submission, permissions, budgets, dispatch to other peers and git workspaces.

Workers (`peer.worker`) run the tasks. This package makes every decision about a task, each in one
database transaction.

- `submit` adds tasks, and `queue` applies every later state change, including retry backoff.
- `permissions`, `confinement` and `budgets` decide whether and how a task may run.
- `dispatch` assigns tasks to other peers and expires their leases. `assignee` is the other side.
- `brain` proposes tasks from the peer's goals, and `auto_answer` turns questions into tasks.
- `workspace`, `integration` and `mirror` manage the commits of tasks that have a repository.
"""
