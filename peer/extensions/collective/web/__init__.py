"""The votes and the clusters on the pages of the dashboard."""
