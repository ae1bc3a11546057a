"""Stores for tasks: the queue, its history, merge queues and transfers."""
