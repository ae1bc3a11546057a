"""The operations of `peer message`."""
