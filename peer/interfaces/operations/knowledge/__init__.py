"""The operations of `peer knowledge`."""
