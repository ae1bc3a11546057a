"""Links: knowledge and messages cross between clusters, by members who belong to both."""
