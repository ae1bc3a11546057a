"""Insights for agent programs: triggers, lessons, and Markdown import and export."""
