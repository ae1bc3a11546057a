"""Set up a machine and reverse that: the workflows of `peer setup` and `peer uninstall`."""
