"""Simulated workers, merge queues and users."""
