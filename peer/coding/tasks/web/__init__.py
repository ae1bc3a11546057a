"""The dashboard's pages for tasks."""
