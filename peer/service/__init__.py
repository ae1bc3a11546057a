"""The tick, the scheduled job and the service: everything that runs without a user.

tick        One round of receiving, processing and sending, for a peer and those that it hosts.
scheduling  The scheduled job, on cron, systemd, launchd or Windows, and the service's start.
daemon      The service, which ticks as soon as something changes.
backup      `peer backup`, which cron can run, and `peer restore`.
doctor      The checks of `peer doctor`.
migration   The conversion of a home from an earlier release.
hooks       The places at which these, setup and removal call extensions.
"""
