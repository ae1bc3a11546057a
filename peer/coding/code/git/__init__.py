"""Git operations on checkouts and on the results of tasks."""
