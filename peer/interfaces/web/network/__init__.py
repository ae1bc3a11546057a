"""The dashboard's page Network."""
