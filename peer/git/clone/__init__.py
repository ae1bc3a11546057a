"""Capture what the user's clone has beyond a commit, and reproduce it in checkouts."""
