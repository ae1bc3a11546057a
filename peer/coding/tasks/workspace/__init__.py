"""The processes, limits and clean-up of an attempt's directory."""
