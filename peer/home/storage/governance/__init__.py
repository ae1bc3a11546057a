"""Stores for steward documents, approvals, escalations and proofs of misbehaviour."""
