"""Notify the user, outside the terminal, of things that need them, and take their replies.

Modules:
    jobs                Starts the chat's process at the end of a tick.
    __main__            That process. It stays while the service runs, and otherwise scans once.
    scan                The cheap test of whether a scan is due.
    sync                The scan, and the test notification.
    news                The list of notifications, and the machine that sends each.
    mail                Those about messages.
    silence             Those about dead machines.
    quiet_hours         The times at which most of them wait.
    ping                The request to an outside monitor after a tick.
    target_state        The record of what each target has received.
    delivery            Sending each notification once per channel, with retries.
    targets             The services and webhooks in the setting `notify.urls`.
    formatting          A notification as a chat message, with its reference and buttons.
    reading             Handling each event of a chat once, and sending the replies.
    progress            The stored state of that.
    drafts              The user's messages on their way to agents.
    buttons             The effect of a press.
    commands            The chat's commands.
    operation_commands  Those that are derived from operations.
    notifier_exchange   Sharing the targets between the user's machines.
    pairing             Connecting a bot to its owner, for `connect_command`.
    election            Choosing the machine that reads a bot.
    migration           The progress of version 0.5.

A tick never sends, so a slow server delays neither ticks nor mail. Other extensions take part
through action items, operations and `peer.channels.notification`.
"""

from peer.home.manifest import Manifest

MODULE = "peer.channels"  # The entry point of the chat's process.
PING_MODULE = f"{MODULE}.ping"


class Extension(Manifest):
    """The manifest of this extension."""

    settings = {
        "notify": "settings:NOTIFY",
        "ping": "settings:PING",
        "telegram": "settings:TELEGRAM",
        "discord": "settings:DISCORD",
    }
    item_kinds = {"task-notifier": "wire:TaskNotifier"}
    item_receivers = {"task-notifier": "notifier_exchange:receive_state"}
    secrets = {
        "telegram": "settings:get_token_source",
        "discord": "settings:get_discord_token_source",
    }
    commands = {
        "config test-notification": "command:command",
        "config connect": "connect_command:command",
    }
    jobs = {"ended": "jobs:ENDED"}
    hooks = {
        "NotifierHooks": "notifier_hooks:ChatNotifierHooks",
        "ServiceHooks": "service_hooks:ChatServiceHooks",
    }
    item_traits = dict.fromkeys(("answered", "unscreened"), tuple(item_kinds))
