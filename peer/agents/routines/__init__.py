"""Turn an agent's routines and reminders into causes.

A *routine* is standing work with a name and a text. The owner defines it in the agent's
configuration, or the agent sets it in a turn. A *reminder* is one that the agent has set for a
single time. Each *run* is a cause of the kind `routine`, and is either a *slot* of a schedule or an
*event*: the output of a condition, new files in a folder, or the owner's `peer agent run`.

    store       The records and the queries of routines and runs.
    runs        Store runs as causes, skip slots that would pile up, and give an event to its turn.
    engines     Choose the turns that a routine's own engines take.
    folders     List a watched folder.
    watches     Let the service notice changes in such folders.
    slots       Follow the configuration, and compute the slots.
    checks      Start the processes that look for events, which are `peer.agents.runner.check`.
    conditions  Run a condition in such a process.
    files       Collect a folder's new files in such a process.
    reminders   The routines and reminders that an agent sets itself.
    inheritance Pass the reminders of a replaced host to the new one.
    approvals   The owner's decision about those, and the notices to the owner.
    status      The next time and the problem of each routine.

A slot is stored in the transaction that computes the next one, so it is never lost or repeated. An
idle tick compares only the stored times.
"""
