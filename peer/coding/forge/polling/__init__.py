"""Turn issues on a forge into tasks, and follow the pull requests of tasks. See `poll`."""
