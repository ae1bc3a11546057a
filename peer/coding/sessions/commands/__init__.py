"""The commands that connect agent programs and answer their hooks."""
