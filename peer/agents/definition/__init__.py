"""An agent's definition: its `agent.toml`, the checks of its values, and its description."""
