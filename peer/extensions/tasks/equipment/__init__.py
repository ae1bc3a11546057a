"""The rules, skills and subagents that a task's agent gets, and the report of what it lacks."""
