"""Long-lived agents: peers with a directory and a runner, which their user's machine hosts.

    definition  `agent.toml`, and the configuration that is in effect.
    hosting     Add an agent to a machine, change it and remove it.
    peers       Open an agent, or its host.
    routines    Standing work: schedules, conditions, watched folders and reminders.
    turns       When an agent runs, and what follows from the result.
    briefing    The data that a turn is given, and its text.
    runner      The processes that run a turn and a routine's check.
    turn        `Turn`, the tools with which a turn acts.
    journal     The record of a turn's actions, which keeps a repeated turn from repeating them.
    status      An agent's state and its past turns, for its owner.

Each subpackage has its own queries in `store`, read as `home[STORE]`. Lower layers know only
`peer.home.agent_facts` and `peer.home.turn_journal`. `peer.service` decides when an agent is
ticked, `peer.interfaces` presents it, and the extension `engines` runs models.
"""
