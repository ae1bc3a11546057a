"""The records, commits, files and usage reports that task messages carry."""
