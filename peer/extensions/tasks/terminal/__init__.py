"""The relay between an agent's pseudo-terminal and the user's terminal or tmux session."""
