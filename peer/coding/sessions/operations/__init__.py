"""The operations of sessions."""
