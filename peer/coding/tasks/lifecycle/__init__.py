"""State changes of a task: attempts, leases, reviews and the decisions of the merge queue."""
