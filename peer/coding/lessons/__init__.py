"""Insights for agent programs: triggers, lessons, and Markdown import and export.

A session's tool hook records a failed command (`learning.failures`). After a successful retry, the
hook at the end of the turn asks the agent for a lesson. `learning.lessons` attaches the error as a
trigger, and the lesson goes to its owner's other peers. Their hooks show it when a command prints
the same error.
"""
