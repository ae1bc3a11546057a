"""Connect an agent program to a peer, through entries in its configuration files."""
