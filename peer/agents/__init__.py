"""Agent programs: one subpackage for each, the interfaces in `base`, the catalog in `selection`."""
