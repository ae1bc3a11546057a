"""Format tasks for a terminal."""
