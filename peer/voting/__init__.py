"""Let a cluster's members agree on settings through proposals, votes and certificates.

The voting rules are in `soma_protocol.voting`. Members vote only on how to work; the stewards set
the goals and values.
"""
