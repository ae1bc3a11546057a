"""Tasks, from submission through assignment and the merge queue to the user's branch.

The submitter writes a task, its coordinator owns its state, and a worker runs one attempt. One peer
can have several of these roles. This package makes the decisions, each in one database transaction;
`peer.worker` runs the agents and the merge queue.

- Submitter: `submit` and `plans` add tasks, `submissions` sends them, `commands` controls them and
  `takeover` replaces their coordinator. `merge` replays the results onto the user's branch,
  and `user_review` limits it to those that the user has seen.
- Coordinator: `dispatch` assigns tasks, `leases` expires assignments, `coordinator` applies events
  and `publish` sends the records. `integration` and `reviews` decide which results land.
- Worker: `assignee` accepts assignments, and `workspace` and `setup` prepare an agent's checkout.
- All roles: `receive` routes task messages, `replica` stores a coordinator's records, and `queue`
  ends attempts. `mirror` holds the commits, and `artifacts` transfers them.
- `permissions`, `confinement`, `budgets` and `allowances` decide whether and how a task may run.
- `brain` proposes tasks from the peer's goals, and `auto_answer` turns questions into tasks.
"""
