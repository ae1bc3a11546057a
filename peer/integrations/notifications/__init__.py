"""Notify the user, outside the terminal, of things that need them.

Modules:
    content      The notifications that currently apply.
    delivery     Sending each notification once per channel, with retries.
    targets      The Apprise services in the setting `notify.urls`.
    telegram     The Telegram bot, which also receives commands.
    sync         The scan that a worker runs, and the test notification.
    doctor       The checks of `peer doctor`.

Only workers and `peer config test-notification` send, so a slow service never delays a tick.
`peer.core.notification_scan` tells a tick when to start a worker.
"""
