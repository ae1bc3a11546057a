"""Keep a copy of each agent on its owner's other machines.

    machines  The machines that may hold an agent's copy.
    rows      Track, read and write the rows of an agent's database that a copy has.
    copies    The copies that a machine holds.
    status    Where an agent's copies are, for its owner.
    channel   The signed and encrypted files that two peers exchange about one agent.
    updates   Encode the changes between two versions, and apply them to a copy.
    send      Offer updates until they are acknowledged.
    receive   Apply and acknowledge them.

A sender deletes an update once it is acknowledged, so the shared folder holds only the changes that
a machine has yet to fetch. An update is applied in one transaction, so a copy always shows a state
that its agent has had. After any loss or damage, the sender starts again from what is acknowledged.
"""
