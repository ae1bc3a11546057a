"""Examine a repository before tasks are submitted for it."""
