"""Summaries that combine several packages: status, reports and briefings."""
