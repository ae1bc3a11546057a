"""The operations of `peer member`."""
