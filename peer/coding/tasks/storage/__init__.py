"""Stores for tasks: the queue, its history, merge queues, spending and transfers."""
