"""Long-lived agents: peers with a directory and a runner, which their user's machine hosts.

    definition  `agent.toml`, and the configuration that is in effect.
    peers       Open an agent, or its host.
    processes   Start its detached processes.
    turns       The causes of turns, their states, and the limits.
    lead        The agent that gets the goals, and reviews them.
    journal     The record of a turn's actions, which keeps a repeated turn from repeating them.
    teammates   One description of the team, and the choice of the agent for a question.
    assignments The choice of one agent for a request to a squad, or for an offer.
    routines    Standing work: schedules, conditions, watched folders and reminders.
    connections The calls to HTTP APIs, MCP servers and mailboxes, with secrets and approvals.
    call_archive  The changing calls of an agent whose database is deleted.
    board_rows  The row of a request or a task on the board.
    request_summaries  The state of each request in one database, and what it waits for.
    final_text  The reader of a turn's final text, and the notices about failures.
    memory      The search in an agent's mail, journal, summaries and notes.
    workspace   The instructions, skills and notes, and the checks of a change to them.
    snapshots   The states of its directory around each turn, for review, undo and copies.
    briefing    The data that a turn is given, and its text.
    replication The copies of an agent on its owner's other machines.
    live        The steps of a running turn, and the chat messages that steer it.
    runner      Begin a turn, run it in a process, and end it.
    watch       Follow an agent's turns from a chat, on any of its owner's machines.
    documents   The text of PDF files and spreadsheets.
    files       The files that a turn may attach to its messages, or read as documents.
    upload_paths  The same for its calls, which get copies of them.
    web         Read public web pages.
    hosting     Add an agent to a machine, change it and remove it.
    admission   The approval of a new agent on a machine without the steward's key.
    admitter    Sign that admission where the key is.
    plan_description  The grants and the warnings that its owner is shown before that.
    proposals   The changes that an agent asks its owner for.
    turn        `Turn`, the tools with which a turn acts.
    repair      Repair a machine together with its agents.
    teams       Check a directory of agents that are added together.
    status      An agent's state and its past turns, for its owner.
    spending    The usage of all members, booked to their agents.
    requests    The requests of all the owner's machines, their traces, and orders about them.
    oversight   The goals and the notes that a machine sends to the lead.
    moving      Continue an agent from its copy on another machine.

Each imports only those before it.

A module `store` has its package's queries, read as `home[STORE]`. Lower layers know only
what their checks and heartbeats need: `peer.home.agent_facts`, `peer.home.turn_journal` and
`peer.home.storage.usage`. `peer.service` decides when an agent is ticked, `peer.interfaces`
presents it, and `peer.engines` runs models.
"""
