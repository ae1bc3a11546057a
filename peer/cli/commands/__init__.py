"""One module per command or command group. Each defines `command` and is listed in `peer.cli`."""
