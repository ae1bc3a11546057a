"""Announce tasks in heartbeats, and choose the interval of heartbeats while tasks are shared."""
