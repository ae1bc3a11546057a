"""Export the conversation of a session, so that another agent can continue it."""
