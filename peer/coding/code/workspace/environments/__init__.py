"""Running setup, the cache of its downloads, and the copies of its files for agents."""
