"""Run and supervise child processes, and tell them when their machine stops."""
