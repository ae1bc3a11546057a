"""The rules and skills that a task's agent gets, and the report of what it lacks."""
