"""Lessons from finished tasks, and their agents' feedback on the insights that they used."""
