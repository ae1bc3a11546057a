"""The commands that prepare a repository, and review and merge results."""
