"""The operations of `peer agent`."""
