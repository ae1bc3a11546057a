"""The operations on forges, which are also their Python API."""
