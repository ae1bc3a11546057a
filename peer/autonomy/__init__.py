"""Work that a peer starts without its user: answers, votes and tasks planned from its goals."""
