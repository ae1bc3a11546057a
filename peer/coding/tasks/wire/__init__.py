"""The wire types of tasks and their state machine, as pure functions."""
