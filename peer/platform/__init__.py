"""Operations that differ between operating systems.

    programs    finding an executable without searching the current directory
    shell       quoting, splitting and running command lines
    processes   finding and describing processes; `process_trees` starts and ends them
    forking     running a module in a process that has its imports already
    locks       exclusive file locks
    open_files  whether other programs are using a file
    encoding    text in any encoding
    dates       times outside the range of the C library
    terminal    terminal detection and width
    sleep       keeping the machine awake
    files       open flags, permission bits, durable writes, and sync tools' conflict copies
    deletion    deleting an untrusted directory tree; see also `temporary`
    system      the current user, the data directory and the boot id
    web         listening sockets and the browser; see also `unix_sockets` and `relay`
    networks    the networks of this machine's interfaces
    drives      the file system type of a path

`job_objects` serves `process_trees` on Windows. `workspace_tools` has the API agent's tools.
`document_parser` converts a PDF file or a spreadsheet to text, in a sandbox.

All other packages use these modules instead of `shlex`, `fcntl`, `psutil` or `isatty`, so that
support for an operating system is added in one place. This package imports no other part of `peer`.
"""

from __future__ import annotations

import os
import sys

INHERITED_PATH = tuple(os.get_exec_path())  # The user's shell also searches relative entries.


def restrict_own_search_path() -> None:
    """Keep this process and its children from searching the current directory for programs."""
    if not all(map(os.path.isabs, os.get_exec_path())) or sys.platform == "win32":
        from peer.platform.programs import (
            restrict_search_path,  # Deferred: most PATHs are safe.
        )

        os.environ.update(restrict_search_path(os.environ))
