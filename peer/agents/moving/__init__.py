"""Continue an agent on another of its owner's machines, from the copy that this machine holds.

    handover  Ask the old machine to stop the agent and to send a final copy, and do that there.
    files     Compare the copy's files with the new directory, and write them.
    plan      Check a move, and find what will be missing. It changes nothing.
    restore   Create the agent from the copy, under a new key or its spare one.

The old key stays valid, and the copy stays, until a steward admits the new key. That one signature
is the move. Every step before it can be repeated, and lets the new key take no turn. A standby
(`peer.agents.standby`) has a listed key already, which signs a term instead.
"""
