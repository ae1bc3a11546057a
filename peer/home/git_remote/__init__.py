"""The connection to a shared folder on a git remote, through the user's own git and credentials.

    errors        turning git's messages into errors with advice
    local_remote  keeping the repository behind a file URL from running commands
    repository    running git in a private bare repository, without prompts and with limits
    backoff       pausing after a rate limit
    large_files   attachments on refs of their own
    mirror        the home's copy of the ref, which implements `soma_registry.git.remote.Remote`
    access        checks of who can read the remote, and whether a scheduled tick can push
    refs          creating and restoring the ref

`soma_registry.git` implements the file operations on top of this package.
"""
