"""Connect agent programs such as Claude Code and Codex to a peer, and answer their hooks.

`catalog` lists the supported programs, and `install` plans the changes to their settings, which
`config_files` makes without losing the user's content. `hooks` answers hook calls. `fast_hook` is a
shortcut for the hook that runs before every tool call, thousands of times a day.
"""
