"""The migration of a home from version 0.4. `home` has the steps, and uses the other modules."""
