"""Tasks that change a repository: checkouts, checks, the merge queue, the gate and the merge."""
