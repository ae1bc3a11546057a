"""The publication of finished tasks as pull requests."""
