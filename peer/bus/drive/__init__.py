"""Hints from the bus to a network drive, so that sending and receiving take few round trips.

- `prefetch` names the files that can be read together.
- `loopback` spares the peers of one machine the wait for each other's writes.
"""
