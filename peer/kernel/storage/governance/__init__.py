"""Stores for steward documents, approvals, escalations, votes and proofs of misbehaviour."""
