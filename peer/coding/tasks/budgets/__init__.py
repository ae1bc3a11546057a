"""Spending limits of tasks, of watched repositories and of the cluster."""
