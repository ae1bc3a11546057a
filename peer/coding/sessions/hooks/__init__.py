"""Answer the hooks of connected agent programs, and watch their sessions.

`hooks` answers hook calls. `fast_hook` is a shortcut for the hook that runs before every tool call,
thousands of times a day. `watcher` registers an open session and wakes it, through the program's
`Waker`. The service keeps the peer ticking meanwhile.
"""
