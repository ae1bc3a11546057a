"""Steward documents: their formats, who may sign them, and which of them are in effect."""
