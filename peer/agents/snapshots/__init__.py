"""Snapshots of an agent's directory, in a git store that the agent cannot reach.

    scan      List the directory, within the limits of a snapshot.
    store     The git objects, and their garbage collection.
    capture   Take a snapshot.
    changes   The record of a turn's changes in the database.
    tracking  The snapshots around a turn, and their difference.
    undo      Take back a turn's changes.
    databases The state of a SQLite database, for an undo.
    in_use    The files that an undo must leave to a running program.
    transfer  Export a snapshot to the owner's other machines, and restore it there.

Each `write` folder has a store of its own, which never leaves the machine.

`self_running` sets aside the files of a sandboxed turn that would run unasked.

git never sees the directory. This package reads it without following links and passes on the bytes,
so no repository, configuration, `.gitignore` or `.gitattributes` has any effect.
"""
