"""The Model Context Protocol server that gives agents their tools."""
