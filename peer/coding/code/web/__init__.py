"""The dashboard's pages for reviewing and merging changes."""
