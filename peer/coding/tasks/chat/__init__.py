"""The notifications about tasks, and the commands for them in a chat."""

LABEL = "telegram"  # It marks the tasks whose results go to the chat.
