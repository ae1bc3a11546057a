"""Talk to one user through a chat service, behind one interface.

Modules:
    base        The interface, and the division of a message into parts.
    accounts    The bots in the settings, and `open_bot`.
    markup      Text with styles, which each service renders in its own way.
    telegram    Telegram, through its Bot API, with its entities in `telegram_markup`.
    discord     Discord, through discord.py, with its escapes in `discord_markup`.

Each service passes `tests/channels/bots/test_contract.py`.
"""
