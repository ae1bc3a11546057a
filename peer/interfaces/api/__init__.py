"""The Python API: the `Peer` class and the mixins that provide its methods."""
