"""The `Share` backend for a git remote: the shared folder is the tree of the commit at one ref.

    url       parsing and validation of a remote's URL
    objects   git's blobs, trees and commits, and edits of a tree
    remote    the `Remote` interface, which transfers objects, and its errors
    sync      fetching snapshots and pushing batches of edits
    share     `GitShare`: the file operations

This package starts no programs. `peer.home.git_remote` implements `Remote` with the user's
own git.
"""
