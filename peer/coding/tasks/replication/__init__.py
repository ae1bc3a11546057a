"""Task messages between peers: events, replicas of records, and the change of a coordinator."""
