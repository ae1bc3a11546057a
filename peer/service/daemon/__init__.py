"""The service behind `peer run`, which ticks on a schedule and when messages arrive.

    service      The home's one resident process, in a terminal or in the background.
    supervisor   Starts a child process (daemon) for each peer, and replaces unresponsive ones.
    __main__     The entry point of a daemon process.
    ipc          Keepalives, events and stop requests between daemon and supervisor.
    loop         The main loop, which decides when to tick and applies backoff.
    watcher      Detection of new files, by change notifications or polling.
    agents       The ticks of the agents that the peer hosts.
    warm_start   The start of their turns from a prepared process.
    bridges      The ticks of its bridges to other clusters.
    alerts       Detection of critical alerts in feeds.

Only the daemon process touches the shared folder, so a process that hangs on a drive can always be
killed. A change notification is only a hint; a directory listing decides. Nothing is written
between ticks.
"""
