"""Find secrets in text and files before they leave the machine. `detection` is the entry point."""
