"""Spending limits of tasks, of autonomy and of the cluster."""
