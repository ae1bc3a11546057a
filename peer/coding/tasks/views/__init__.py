"""Read-only summaries of tasks."""
