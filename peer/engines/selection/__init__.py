"""The availability of agent programs, and the ranking of engines for a task."""
