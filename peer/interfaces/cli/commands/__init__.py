"""The core's commands: a module that defines `command`, or a package that defines `group`."""
