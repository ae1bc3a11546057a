"""The second act of `peer demo`."""
