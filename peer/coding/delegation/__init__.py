"""Sessions delegate work to tasks, and a task's agent gets a session's insights and tools."""
