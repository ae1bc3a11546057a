"""Deterministic simulation of a peer network with fault injection (see README.md)."""
