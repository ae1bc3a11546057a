"""Worker pools: short-lived workers that join with one reusable token and have no cluster key."""
