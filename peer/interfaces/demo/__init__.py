"""`peer demo`. The directory `agents` is the source of `sample_network/agents`."""
