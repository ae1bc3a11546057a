"""Tasks, from submission through assignment and the merge queue to the user's branch.

The submitter writes a task, its coordinator owns its state, and a worker runs one attempt. One peer
can have several of these roles. This package makes the decisions, each in one database transaction;
`peer.worker` runs the agents and the merge queue.

Each subpackage imports only those below it:

- `learning` publishes the lessons of finished tasks, and feedback on insights.
- `merging` shows results to the submitter, and replays them onto the user's branch.
- `replication` applies other peers' task messages, and replaces coordinators.
- `submission` adds tasks and plans, and carries out the user's commands on them.
- `progress` decides whether a task can progress, and why not.
- `dispatch` assigns tasks to peers and engines, and starts workers.
- `transfer` sends records, commits and files, and verifies those that arrive.
- `workspace` prepares checkouts, and runs their setup and checks.
- `policy` decides whether a task may run, and how it is confined.
- `lifecycle` changes a task's state: attempts, leases, reviews and the merge queue.
- `budgets` limits what tasks may spend.
"""
