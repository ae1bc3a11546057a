"""The migration of a home from version 0.6.

home         The steps: locks, backups, commits and the marks of completion.
tables       The schema, and the rows that every peer has.
turns        An agent's causes, which gain requests, and its calls and snapshots.
definitions  An agent's configuration, with the keys that keep its rights as they were.
approvals    The stored approvals, whose IDs and digests have changed.
report       The list of what now behaves differently.
"""
