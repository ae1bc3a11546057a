"""Connect agent programs such as Claude Code and Codex to a peer, and answer their hooks.

Each program describes its settings in a `Connector`, and `connect` is the workflow of `peer
connect`. `install` gives a program the plugin that `plugin_folder` generates, and edits its
settings without losing the user's content. `config_transaction` makes those edits atomic and
reversible.

`hooks` answers hook calls. `fast_hook` is a shortcut for the hook that runs before every tool call,
thousands of times a day. `watcher` registers an open session and wakes it, through the program's
`Waker`. The service keeps the peer ticking meanwhile.
"""
