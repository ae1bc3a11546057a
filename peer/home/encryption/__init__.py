"""The keys with which the local peer encrypts and decrypts files and fields."""
