"""Running without a user: scheduled ticks, the daemon, set-up and diagnosis."""
