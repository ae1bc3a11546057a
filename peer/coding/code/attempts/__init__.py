"""The steps of an attempt that works in a repository."""
