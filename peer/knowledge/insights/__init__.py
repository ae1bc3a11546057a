"""Insights: the belief in them, their provenance, and the search for them."""
