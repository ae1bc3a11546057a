"""Signed summaries of clusters, which bridges pass on within a region."""
