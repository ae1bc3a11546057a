"""Keep a second machine ready to continue an agent, with a spare key that needs no steward.

    preparation  Make the spare key, and ask for its listing.
    listing      Keep that request published, and give the key up.
    grants       Compare an agent's grants with those that the owner has confirmed here.
    readiness    List the obstacles to the agent's work here.
    evidence     Tell a dead host from a standby that is cut off, and find work that is due.
    approval     Ask the owner for a takeover that is not safe.
    step_down    Stop an agent whose other key has taken over, and become its standby.
    stop_report  Report the agent's work since the takeover to it and to its owner.
    revocations  Repeat the revocation of a rule that the former host has missed.
    review       The tick's step, which uses all of these.

`peer.agents.standby_record` stores the state that they share.

A takeover is a move (`peer.agents.moving`) that ends with a term instead of an admission. A standby
has the agent's identity directory with its key and secrets, but no `identity.json` and no database,
so every command treats the agent as another machine's.

Each tick compares the roster with that directory and corrects the difference, so any step can be
killed. Safety never depends on the host being dead: `peer.agents.connections.doubt` holds the calls
of a new host until the old one has stopped.
"""
