"""Reputation: how much a peer trusts others, based on its own experience with them.

This package gathers the evidence from the home. The formula is in `soma_protocol.reputation`.
"""
