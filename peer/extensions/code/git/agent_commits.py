"""Read the messages of the commits that an agent has made in its checkout.

As for a snapshot, a confined git borrows the agent's objects and never loads its configuration.
"""

from __future__ import annotations

import re

from peer.extensions.code.git.snapshot import Confine, open_reader
from peer.extensions.tasks.git.message_text import MAX_MESSAGE_BYTES
from peer.extensions.tasks.git.mirror import StagingRepository, TaskMirror
from peer.kernel.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import SomaError

_MAX_READ_BYTES = 1 << 20
_PLACEHOLDER = re.compile(r"(?i)(?:fixup|squash|amend)! |wip\b|(?:tmp|temp|checkpoint)?\W*\Z")
_SCRIPT = r"""
printf '%s\n' "$AGENT_OBJECTS" >>"$GIT_OBJECT_DIRECTORY/info/alternates"
git log -z --reverse --no-merges --format=%B "$AGENT_REVISIONS" --
"""


def read_agent_messages(
    directory: str, base: str, mirror: TaskMirror, staging: StagingRepository, confine: Confine
) -> str:
    """Return the untrusted messages of an agent's commits, oldest first, or "" if unreadable.

    Args:
        directory: The agent's working directory.
        base: The commit on which the agent started.
        mirror: The peer's private repository, which has that commit.
        staging: The repository in which git runs.
        confine: Provides the sandbox for git.
    """
    try:
        # The reflog names HEAD without starting a sandbox, and most agents never commit.
        with open_untrusted_file(directory, ".git/logs/HEAD") as file:
            reflog = file.read(_MAX_READ_BYTES).decode(errors="replace")
        heads = re.findall(r"^[0-9a-f]+ ([0-9a-f]{40,64}) ", reflog, re.MULTILINE)
        if not heads or heads[-1] == base:
            return ""
        with open_reader(directory, mirror, staging, confine) as reader:
            output = reader.run(
                _SCRIPT,
                directory,
                "index",
                _MAX_READ_BYTES,
                AGENT_OBJECTS=f"{directory}/.git/objects",
                AGENT_REVISIONS=f"{base}..{heads[-1]}",
            )
    except SomaError:
        return ""
    messages = output[:MAX_MESSAGE_BYTES].decode(errors="replace").split("\0")[:-1]
    return "\n\n".join(text.strip() for text in messages if not _PLACEHOLDER.match(text))
