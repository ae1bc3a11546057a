"""Capture the tags, branches, submodules and LFS files of a clone, and reproduce them in checkouts."""
