"""Connect an agent program to a peer, completely or not at all."""
