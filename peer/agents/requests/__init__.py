"""Follow a request through the owner's agents, for the dashboard and `peer message trace`.

models   The tree that both show.
store    The queries that link messages and turns within one database.
records  The messages and journals of all the agents that a machine can read.
tree     The rule that gives each of them one parent, and the trees that follow from it.
"""
