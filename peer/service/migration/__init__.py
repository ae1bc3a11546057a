"""The migration of a home from version 0.5.

home      The steps: locks, backups, commits and reports.
tables    The schema, with `from_0_5.sql`, and the rows that every peer has.
turns     An agent's turns and causes, which gain journals and routines.
agents    An agent's configuration, and the ways in which it now behaves differently.
channels  The record of sent notifications.

Extensions take part through `ServiceHooks.migrate`.
"""
