"""Enforce steward-signed documents on a peer: membership, halts and the charter.

This package reads and verifies the documents and determines which of them are effective. It never
signs one; the signing tools for humans are in `peer.membership.stewards`.
"""
