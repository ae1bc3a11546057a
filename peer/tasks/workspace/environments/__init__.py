"""Environments: the files that setup leaves, saved once and copied into later checkouts."""
