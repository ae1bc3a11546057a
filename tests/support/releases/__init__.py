"""The real releases from this repository's history, and the networks that each of them writes."""
