"""Decide when an agent runs, and what follows from the result.

A *turn* is one run of an agent's runner in its directory, and a *cause* is the reason for one. No
model takes part in these decisions, which the modules make in this order:

    store       The records and the queries of both.
    states      The states of a cause, as one table.
    causes      Each tick turns new mail, alerts, goals and the like into stored causes.
    outcomes    The answers that a turn waits for, and its one continuation.
    limits      The pauses and daily limits that keep a turn from starting.
    final_text  The reader of its final text, and the notices about failures.
    lifecycle   Its beginning, its end and its cancellation.
    launcher    The start of the process that runs it, which is `peer.agents.runner`.
    summaries   The search in past turns.

Extensions take part through `hooks`.

A cause is handled only in the transaction that records its turn's success, so a kill at any point
repeats the turn, whose actions are then replayed from `peer.agents.journal`. An agent has at most
one running turn.
"""
