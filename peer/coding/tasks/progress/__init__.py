"""Decide whether tasks can progress, and why not."""
