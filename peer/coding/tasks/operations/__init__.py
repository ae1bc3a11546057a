"""The operations on tasks, which are also their Python API."""
