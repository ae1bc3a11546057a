"""The fields, wording and submission of the dashboard's forms."""
