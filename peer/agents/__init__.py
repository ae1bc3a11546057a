"""Long-lived agents: `turns` decides when one runs and what it is told, and `runner` runs it."""
