"""The operations of memory."""
