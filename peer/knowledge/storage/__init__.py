"""Stores for insights: the knowledge graph, its search indexes, imports and gossip."""
