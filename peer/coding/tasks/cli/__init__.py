"""The terminal dialogues that the commands for tasks share."""
