"""Running without a user: the `tick`, the scheduled job (`scheduling`) and the `daemon`."""
