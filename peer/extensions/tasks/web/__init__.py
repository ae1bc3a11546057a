"""The dashboard's pages for tasks and plans."""
