"""Assignment of tasks to peers and engines, and the start of worker processes."""
