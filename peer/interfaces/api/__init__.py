"""The Python API: the classes `Peer` and `Turn`."""
