"""The commands that import, export and index insights."""
