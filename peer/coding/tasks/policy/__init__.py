"""Rules for whether a task may run, how it is confined, and which peers may read it."""
