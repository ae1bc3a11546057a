"""Stores for the open sessions of agent programs, their file edits and their wake-ups."""
