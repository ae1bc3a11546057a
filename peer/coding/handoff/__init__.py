"""Tasks that continue an interactive session, and the return of their work.

A handoff is a private task, with no table or state of its own. `prepare` submits the masked
conversation (`peer.coding.sessions.export`) as an input file. The base is a snapshot of the working
tree, which need not pass the check. `take_back` stops the agent, merges its work with the user's
later edits, and takes it through the gate into the working tree.
"""
