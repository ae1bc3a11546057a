"""Run the merge queues that this peer coordinates."""
