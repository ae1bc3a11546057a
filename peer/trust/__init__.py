"""Trust: the stewards' documents, their enforcement on each peer, and membership."""
