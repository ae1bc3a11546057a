"""Read-only summaries that combine several packages: status, reports and briefings."""
