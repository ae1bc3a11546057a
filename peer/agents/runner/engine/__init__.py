"""Run an agent's turn with an engine, in the sandbox."""
