"""Background tasks, from their submission through assignment to their results.

The submitter writes a task, its coordinator owns its state, and a worker runs one attempt. One peer
can have several of these roles. Each decision is made in one database transaction, and `worker`
runs the agents.
"""
