"""Summaries of the results that wait for a merge."""
