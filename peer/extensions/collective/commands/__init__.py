"""The commands for votes and for the clusters of a region."""
