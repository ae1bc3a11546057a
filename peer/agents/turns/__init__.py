"""Decide when an agent runs. `peer.agents.runner` then begins, runs and ends the turn.

A *turn* is one run of an agent's runner in its directory, and a *cause* is the reason for one. No
model takes part in these decisions, which the modules make in this order:

    store       The records and the queries of both, and of the *requests* that they serve.
    requests    The request that an input starts or joins, and the order of the queue.
    requesters  The message to which later results reply, and the refusal of an unheard sender.
    states      The states of a cause and of a request, as tables.
    causes      Each tick turns new mail, alerts and the like into stored causes.
    new_mail    The mail that a person has sent, but that the agent has not stored yet.
    unread      The messages and mails that may correct a turn's work, and that it has not read.
    acceptance  The acceptances that a team's definitions imply, which one approval covers.
    senders     The messages of sandboxed agents that wait for the owner's acceptance.
    outcomes    The answers that a turn waits for, and its one continuation.
    cancellation  The end of a request, and of those that it has started.
    limits      The pauses and daily limits that keep a turn from starting.
    writers     The part of those limits that one sender of mail may use.
    sight       The records that a turn sees if a rule can send its replies.
    linked      The questions of linked clusters, each of which gets one restricted turn.

Extensions take part through `hooks`.

A cause is handled only in the transaction that records its turn's success, so a kill at any point
repeats the turn, whose actions are then replayed from `peer.agents.journal`. An agent has at most
one running turn.
"""
