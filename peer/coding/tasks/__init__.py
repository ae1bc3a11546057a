"""Background tasks, from their submission through assignment to their results.

The submitter writes a task, its coordinator owns its state, and a worker runs one attempt. One peer
can have several of these roles. Each decision is made in one database transaction, and `worker`
runs the agents.

1. `submission` validates a task, applies the policy, chooses the coordinator and stores the task.
2. The coordinator accepts it (`replication.coordinator`) and assigns an attempt (`dispatch`). After
   each change, it sends the task's record to the other roles.
3. A worker claims the attempt (`worker.loop`), prepares a checkout, runs the agent and saves its
   work. Commits travel between peers as git bundles (`git`).
4. `peer.coding.code` checks the result, and merges it on the submitter's machine.

The submitter signs a ranked list of standbys with the task, and `replication.failover` decides when
one takes over. A worker sends its latest outcome again to a new coordinator, which imports it
before it stops any repetition. An invalid result therefore costs no running work.
"""
