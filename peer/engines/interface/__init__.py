"""The interfaces that an agent program implements, and the helpers that programs share."""
