"""Git operations on the user's repository and on task mirrors, safe against hostile content."""
