"""The commands that submit, run and control tasks."""
