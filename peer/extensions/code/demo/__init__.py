"""The second act of `peer agent demo`."""
