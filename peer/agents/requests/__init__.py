"""Show the requests of the owner's agents, and control them. `peer.agents.turns` stores them.

summaries  The state of each request in one database, and what it waits for.
board      The requests of all the agents that a machine can read.
orders     Cancel or retry one of them.
models     The trace of a request, for the dashboard and the command line.
store      The queries that link messages and requests within one database.
records    The messages and journals of all the agents that a machine can read.
tree       The trace that follows from them.
"""
