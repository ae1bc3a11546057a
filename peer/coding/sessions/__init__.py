"""The open sessions of agent programs: their hooks, their tools, and waking them for mail."""
