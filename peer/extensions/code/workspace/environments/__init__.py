"""Running setup, and the cache of the packages that it downloads."""
