"""The checks and automatic repairs of `peer doctor`."""
