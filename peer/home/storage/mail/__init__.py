"""Stores for sent and received items, their receipts and attachments, and their retention."""
