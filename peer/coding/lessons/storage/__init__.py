"""Stores for imports, triggers, shown insights and vectors."""
