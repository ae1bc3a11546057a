"""Notify the user, outside the terminal, of things that need them.

Modules:
    content      The text of a notification.
    task_events  The notifications that currently apply.
    stalls       Those about tasks that cannot progress.
    senders      The notifications that a submitter leaves to a coordinator.
    delivery     Sending each notification once per channel, with retries.
    targets      The services and webhooks in the setting `notify.urls`.
    telegram     The Telegram bot, which also receives commands.
    operation_commands  The commands that are derived from operations.
    sync         The scan that a worker runs, and the test notification.

Only workers and `peer config test-notification` send, so a slow service never delays a tick.
`peer.extensions.chat.scan` tells a tick when to start a worker.
"""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    requires = ("code",)
    settings = {"notify": "settings:NOTIFY", "telegram": "settings:TELEGRAM"}
    item_kinds = {"task-notifier": "wire:TaskNotifier"}
    item_receivers = {"task-notifier": "notifier_exchange:receive_state"}
    secrets = {"telegram": "settings:get_token_source"}
    commands = {"config test-notification": "command:command"}
    hooks = {
        "TaskHooks": "task_hooks:ChatTaskHooks",
        "ServiceHooks": "service_hooks:ChatServiceHooks",
    }
    item_traits = {"unscreened": ("task-notifier",)}
