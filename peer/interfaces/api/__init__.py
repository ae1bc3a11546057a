"""The Python API: `Peer`, `simulate`, and the caller of an agent's `function`."""
