"""Known package managers and build tools, and the detection of setup and check commands."""
