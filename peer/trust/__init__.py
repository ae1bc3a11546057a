"""The trust rules: the `policy`, `approvals`, and the documents in effect (`governance`)."""
