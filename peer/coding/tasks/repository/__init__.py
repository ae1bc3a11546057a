"""The repository that a task names: its configuration, its mirror and its approvals."""
