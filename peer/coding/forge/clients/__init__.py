"""Clients for forges, the servers that host issues and pull requests. They know no tasks."""
