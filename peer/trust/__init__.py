"""Whom a peer trusts: the `policy`, `approvals`, and the documents in effect (`governance`)."""
