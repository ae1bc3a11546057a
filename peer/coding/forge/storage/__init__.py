"""Stores for the repositories on forges, their issues and their pull requests."""
