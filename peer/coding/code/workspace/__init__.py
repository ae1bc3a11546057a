"""A task's checkout: the repository's configuration, its setup and its checks."""
