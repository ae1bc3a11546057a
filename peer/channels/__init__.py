"""Reach the user outside the terminal: through Telegram, Discord, Apprise and webhooks.

bots               The interface of a chat service, and one module for each service.
notification       A text for the user, and the hooks through which extensions add theirs.
formatting         A notification as a chat message, with its reference and buttons.
approval_messages  An approval as a chat message, and the data of its buttons.
targets            The bots, and the services and webhooks in the setting `notify.urls`.
delivery           Send each notification once per target, with retries.
target_state       The record of what each target has received.
progress           The record of which events of a chat have been handled.
scan               The cheap test of whether there may be something to send.
quiet_hours        The times at which most notifications wait.
silence            Choose the machine that reports another's death.
election           Choose the machine that reads a bot, and the standby that replaces it.
notifier_exchange  Share the targets between the user's machines.
stoppage, alarm    Report that ticks fail, without the shared folder or a write to the home.
ping               The request to an outside monitor after a tick.

A tick never sends, so a slow server delays neither ticks nor mail. It starts a process
(`peer.service.tick.channels`), which decides what to say (`peer.interfaces.chat`).
"""
