"""Decide when an agent runs, what it is told, and what follows from the result.

A *turn* is one run of an agent's runner in its directory, and a *cause* is the reason for one. No
model takes part in these decisions, which the modules make in this order:

    causes      Each tick turns new mail, alerts, goals and the like into stored causes.
    routines    Each tick also turns schedules, conditions and folders into causes.
    limits      The pauses and daily limits that keep a turn from starting.
    briefing    The data and the text that a turn is given.
    lifecycle   The beginning and the end of a turn, with the rules for failures and answers.
    launcher    The start of the process that runs it, which is `peer.agents.runner`.

Extensions take part through `hooks`.

A cause is handled only in the transaction that records its turn's success, so a kill at any point
repeats the turn. An agent has at most one running turn.
"""
