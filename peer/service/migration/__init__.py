"""The migration of a home from the format of any release since 0.4.

steps     The chain of conversions. It imports nothing else of the product.
home      The order of locks, backups, steps and commits.
old_work  The wait for the processes of the earlier version.
backups   The copies that lead back to it.
schema    The current definitions of tables, indexes and triggers, after the last step.
upgrade   The record that the commit leaves for the later stages.
files     A peer's settings and an agent's `agent.toml`, which follow the commit.
derived   The stored values that the current code computes.
report    The list of changes in behaviour.
"""
