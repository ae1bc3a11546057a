"""Stores for imports, triggers, shown insights and the cues of lessons."""
