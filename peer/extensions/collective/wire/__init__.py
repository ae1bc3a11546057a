"""The wire types and decision rules of votes and summaries, as pure functions."""
