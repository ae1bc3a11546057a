"""The submitter's review of finished tasks, and their merge into the user's branch."""
