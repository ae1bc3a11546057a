"""The foreground process of a pool worker, from its first check to its last file."""
