"""The simulator's invariants for tasks."""
