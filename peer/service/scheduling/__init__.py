"""Schedule a peer's ticks with systemd, cron, launchd or Windows Task Scheduler."""
