"""Support for opencode."""
