"""What heartbeats say about tasks, and how often they are written."""
