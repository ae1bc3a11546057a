"""Members agree on "how": proposals, who may vote, the tally and its certificate.

The rules are `soma_protocol.voting`. This room does *not* decide "what" and "why": stewards do.
"""
