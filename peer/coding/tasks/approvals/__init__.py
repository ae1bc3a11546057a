"""The kinds of approval with which the user lets tasks start, and takes their results."""
