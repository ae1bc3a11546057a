"""Tools for humans who hold a steward's key: create a network, admit, sign, delegate.

Agents do not need this package, and it never signs with an agent's key. `peer.trust.governance`
enforces the signed documents on each peer.
"""
