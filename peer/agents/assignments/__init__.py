"""Give a request to one member of a squad, to the first that claims it, or after another.

listings  The copies of an assignment's state for claimants and the user's other machines.
reports   What the agent that has it tells the requester.
steps     The steps by which the requester's machine gives it to a single peer.
"""
