"""Show the requests of the owner's agents, and control them. `peer.agents.turns` stores them.

summaries  The state of each request in one database, and what it waits for.
board      The requests of all the agents that a machine can read.
orders     Cancel or retry one of them.
submission Send one to a squad, as an offer or after another, and claim an offer.
assignment The steps by which the requester's machine gives such a one to a single peer.
listings   The copies of its state for claimants and the user's other machines.
reports    What the agent that has it tells the requester.
signals    Receive listings, signals and orders.
goals      Turn a new goal into one.
models     The trace of a request, for the dashboard and the command line.
store      The queries that link messages and requests within one database.
records    The messages and journals of all the agents that a machine can read.
tree       The trace that follows from them.
"""
