"""The operations on the code of tasks, which are also their Python API."""
