"""Keep a home's peers in sync while no command runs.

Each home has one job in the system's scheduler, which runs `peer tick --scheduled` every five
minutes and after a reboot. It starts the service if a peer needs it, and ticks the other peers
whose schedules are due. The schedulers know nothing of peers or of cron expressions.

    job          The job, and the interface of a scheduler.
    crontab, systemd, launchd, windows   The schedulers.
    install      Installation and removal of the job.
    service      The state of the service, and starting and stopping it.
    demand       The reasons for which a peer needs the service.
"""
