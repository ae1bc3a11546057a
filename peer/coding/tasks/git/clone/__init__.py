"""Reproduce the tags, branches, submodules and LFS files of the user's clone in checkouts."""
