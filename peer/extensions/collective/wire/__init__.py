"""The wire types and decision rules of votes, summaries and routing, as pure functions."""
