"""Show the requests of the owner's agents, and control them. `peer.agents.turns` stores them.

models      The trace of a request, for the dashboard and the command line.
store       The queries that link messages and requests within one database.
records     The messages and journals of all the agents that a machine can read.
kinds       The interface that requests and tasks have in common.
listings    The listings through which machines show each other their tasks.
board       The requests of those agents, and the tasks of all machines.
tree        The trace of one of them.
signals     Receive the listings, signals and orders about assignments.
orders      Give an order about a request or a task.
relay       Carry orders and questions to the machine that holds a task.
submission  Send one to a squad, as an offer or after another, and claim an offer.
"""
