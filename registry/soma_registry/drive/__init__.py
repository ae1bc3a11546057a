"""The backend for a directory on a network drive, where each operation costs a round trip.

This is the only place in which operations on the shared folder overlap. Callers stay sequential:
they announce their reads, and postpone the writes that are not urgent.

- `share` has the backend, `DriveShare`, and `access` finds it below any wrappers.
- `reads` prefetches files and listings, and keeps them for the length of a snapshot.
- `writes` performs batches of writes in the background.
- `loopback` passes a page between two peers of one machine while it is being written.
- `workers` has the threads, whose number bounds the operations in flight.
"""
