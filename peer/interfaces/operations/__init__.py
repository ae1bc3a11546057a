"""The operations of the core, in one module or package for each noun of the command line."""
