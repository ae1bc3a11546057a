"""A peer's settings, and editors that preserve the layout of TOML and JSON files."""
