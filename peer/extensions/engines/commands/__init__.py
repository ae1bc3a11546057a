"""The commands that report on engines."""
