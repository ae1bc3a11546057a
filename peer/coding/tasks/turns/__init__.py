"""The tasks that an agent adds in its turns."""
