"""Validation and submission of tasks and plans, and the user's commands on them."""
