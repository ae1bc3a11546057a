"""Let the user edit a commit message in the editor that `git commit` would start."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from peer.extensions.code.merging.commit_message import CommitMessage
from peer.extensions.code.merging.errors import MergeError
from peer.extensions.tasks.git.user_repository import UserRepository
from peer.kernel.platform.shell import build_shell_command, find_posix_shell, quote_posix
from peer.kernel.platform.temporary import open_temporary_directory

_STDERR_FD = 2
_INSTRUCTIONS = """
# This is the commit message of task {}. Its trailer is added for you.
# Comments like these are removed. An empty message stops the merge.
"""
_REMEDY = "choose an editor with `git config --global core.editor nano`, then merge again"


def open_editor(repository: UserRepository, message: CommitMessage) -> str:
    """Return a message as the user has edited it, or raise MergeError if the editor fails."""
    editor = os.environ.get("GIT_EDITOR") or repository.open_as_user().query("var", "GIT_EDITOR")
    if not editor:
        raise MergeError("git has no editor, so the branch is unchanged", _REMEDY)
    with open_temporary_directory("peer-message-") as folder:
        path = Path(folder, "COMMIT_EDITMSG")  # Editors recognise the format by this name.
        try:
            path.write_bytes(f"{message.text}\n{_INSTRUCTIONS.format(message.task[:8])}".encode())
            argument = quote_posix(path.as_posix())
            # As with git, the editor's command can refer to the file as `$1`.
            prefix = f"set -- {argument}; " if find_posix_shell() else ""
            command = build_shell_command(f"{prefix}{editor} {argument}")
            subprocess.run(command, stdout=_STDERR_FD, check=True)  # Stdout may be a JSON document.
            lines = path.read_text(encoding="utf-8-sig", errors="replace").split("\n")
        except (OSError, subprocess.CalledProcessError) as error:
            raise MergeError(f"`{editor}` failed, so the branch is unchanged", _REMEDY) from error
    original = set(message.text.split("\n"))  # A line of the message may start with `#12`.
    return "\n".join(line for line in lines if not line.startswith("#") or line in original)
