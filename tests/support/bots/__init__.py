"""Stand-ins for chat services: a bot in memory, and local servers for the real clients."""
