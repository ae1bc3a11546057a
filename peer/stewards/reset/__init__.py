"""Reset a network after the theft of a key: the evidence, the changes to keep, and the plan."""
