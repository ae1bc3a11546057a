"""The brain: an optional planner that acts in pursuit of a peer's goals.

The user configures it in the `brain` directory: `IDENTITY.md`, `SOUL.md`, `GOALS.md` (one `- text`
line per goal) and `skills/NAME/SKILL.md`. This module reads those files. A planning *cycle* is a
task with the method `think`:

1. `brain_triggers` adds a cycle after a *trigger*, such as a new message or changed goals.
2. `brain_prompt` builds the prompt.
3. The engine replies with one JSON object, a *proposal*: a task, a question, a value for a vote, or
   the decision to wait.
4. `brain_actions` carries it out or refuses it. The next cycle sees the refusal. `permissions`
   limits the number of open tasks.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from hashlib import sha256
from pathlib import Path
from typing import Final, TypeVar, get_args

from peer.core.local_peer import LocalPeer
from peer.core.untrusted import quote_untrusted
from peer.governance.authorization import get_authorization
from peer.platform.encoding import open_text
from peer.storage.paths import make_private_folder, write_private
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.tasks import State

T = TypeVar("T")
FOLDER = "brain"
FILES: Final = ("IDENTITY.md", "SOUL.md", "GOALS.md")
MAX_DAILY_TASKS = 50  # The budget alone would not stop an engine that costs next to nothing.
LABEL = "brain"
_GOAL = re.compile(r"(?m)^(?:[-*] |\d+\. )?(?:([a-z0-9][a-z0-9-]{0,39}): )?([^\s#].*\w.*)$")


def get_brain_dir(peer: LocalPeer) -> str:
    """Return the directory with the goals, identity and skills of the peer's agents.

    It configures the brain (the planner that proposes tasks), and may not exist yet.

    Raises:
        UsageError: The peer runs in memory and has no directory.
    """
    if peer.folder is None:
        raise UsageError("an in-memory peer has no brain directory for goals and skills")
    return os.path.join(peer.folder, FOLDER)


def initialize_brain(peer: LocalPeer) -> str:
    """Create the directory of the brain (the task planner) from templates, and return its path.

    The templates are copied only on first use.
    """
    folder = Path(get_brain_dir(peer))
    templates = Path(__file__).with_name("brain_files")
    if not (folder / "GOALS.md").exists():
        # GOALS.md is written last, so that an interrupted copy is resumed.
        for source in sorted(templates.rglob("*.md"), key=lambda path: path.name == "GOALS.md"):
            target = folder / source.relative_to(templates)
            if not os.path.lexists(target):
                make_private_folder(str(target.parent))
                write_private(str(target), source.read_bytes())
    return str(folder)


def read_brain_file(peer: LocalPeer, name: str) -> str:
    """Return one of the user's files that guide the peer's agents, such as `GOALS.md`.

    HTML comments are removed. The result is "" if the file is unreadable.
    """
    try:
        path = os.path.join(get_brain_dir(peer), name)
        with open_text(path, errors="replace") as file:
            return re.sub(r"<!--.*?-->\n?", "", file.read(), flags=re.DOTALL).strip()
    except (OSError, UsageError):
        return ""


def load_goals(peer: LocalPeer) -> dict[str, str]:
    """Return the text of each goal by ID: first the stewards' goals, then those in `GOALS.md`."""
    goals = {goal.id: goal.text for goal in get_authorization(peer).policy.goals}
    for goal_id, text in _GOAL.findall(re.sub(r"\n[ \t]+", " ", read_brain_file(peer, "GOALS.md"))):
        goals.setdefault(goal_id or f"goal-{hash_value(text)[:4]}", text.strip())
    return goals


def may_brain_recall(peer: LocalPeer, task_id: str) -> bool:
    """Return whether the brain may read the private record of a task.

    It could repeat a private task in public, and could be steered by a text that another peer
    wrote. Neither can be ruled out for a deleted task.
    """
    if not peer.home.tasks.exists(task_id):
        return False
    task = peer.home.tasks.get(task_id)
    return not (
        task.is_foreign or task.origin.forge or task.origin.is_reply or task.origin.no_lesson
    )


def hash_value(value: object) -> str:
    """Return a short hash of a JSON value."""
    return sha256(canonical.encode(value)).hexdigest()[:16]


def read_identity_files(peer: LocalPeer) -> list[str]:
    """Return the texts of `IDENTITY.md` and `SOUL.md`, each of which may be empty."""
    return [read_brain_file(peer, name) for name in FILES[:2]]


def format_section(title: str, lines: Iterable[str]) -> str:
    """Format a section of a prompt as a list. Other peers' text in it must already be quoted."""
    return f"# {title}\n" + ("\n".join(f"- {line}" for line in lines) or "- none")


def format_goals(peer: LocalPeer) -> str:
    """Format the goals. Those of stewards are quoted; the others are from the owner's file."""
    steward_goal_ids = {goal.id for goal in get_authorization(peer).policy.goals}
    entries = [
        f"{goal_id}, set by a steward:\n{quote_untrusted(text)}"
        if goal_id in steward_goal_ids
        else f"{goal_id}: {text}"
        for goal_id, text in load_goals(peer).items()
    ]
    return format_section("Current goals", entries)


def find_by_prefix(get: Callable[[str], T], id_prefix: str) -> T | None:
    """Return the task or message with an ID prefix, or None if there is no unique match."""
    try:
        return get(id_prefix) if re.fullmatch(r"[a-z0-9]{8,64}", id_prefix) else None
    except (NotFoundError, UsageError):
        return None


def count_recent_tasks(peer: LocalPeer) -> int:
    """Count the tasks that planning cycles have added in the last 24 hours, in any state."""
    now_ms = peer.clock.wall_ms()
    return sum(
        task.is_own and task.depth == 1 and abs(now_ms - task.added_at) < DAY_MS
        for task in peer.home.tasks.list_by_state(get_args(State), LABEL)
    )
