"""The queries of knowledge. Each store is read as `home[ITS_CLASS]`."""
