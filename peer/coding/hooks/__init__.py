"""The subclasses of the core's hook classes, one in each module. They call the parts directly.

Frequent commands and every tick load these modules, so each imports little until it has work.
"""
