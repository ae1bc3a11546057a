"""The adapter for GitHub and GitHub Enterprise."""
