"""Run the tick of a peer with monitoring, and tick the agents and bridges that it hosts."""
