"""The operations of votes."""
