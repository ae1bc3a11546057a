"""The catalog of agent programs, their availability, and the ranking of engines for a task."""
