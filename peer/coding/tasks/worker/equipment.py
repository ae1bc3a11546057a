"""Copy a task's equipment among its inputs, and describe it for the prompt of any engine.

The text is quoted, so that no agent program expands a file name in it. The copies are deleted
after each run.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peer.agents.definition.directory import SKILL_FILE
from peer.coding.tasks.equipment.loader import make_lack
from peer.coding.tasks.git.file_sources import LFS_POINTER
from peer.coding.tasks.task_paths import EQUIPMENT
from peer.coding.tasks.views.task_notes import LIMITS_REMINDER
from peer.coding.tasks.worker.attempt import Attempt
from peer.home.text import one_line
from peer.home.untrusted import quote_untrusted
from peer.platform.deletion import delete_tree
from peer.platform.encoding import decode_bytes
from peer.platform.untrusted_files import write_untrusted_file
from soma_protocol.errors import SomaError

_SUMMARY = "README.md"
_MAX_LIST_CHARS = 16_000
_MIN_DESCRIPTION_CHARS = 80


class EquipmentError(SomaError):
    """A task cannot run, because its equipment is unusable."""


@contextmanager
def install_equipment(attempt: Attempt) -> Iterator[None]:
    """Write the files that `describe_equipment` names for one run, and record what it lacks.

    Raises:
        OSError: A file cannot be read or written.
        EquipmentError: The commit or the archive is damaged.
    """
    try:
        try:
            attempt.lacks = [*attempt.equipment.lacks]
            for lack in attempt.lacks:
                attempt.write_log(f"--- lacks {lack.name}: {lack.reason}")
            _write_files(attempt)
        except SomaError as error:
            raise EquipmentError(str(error)) from error
        yield
    finally:
        with suppress(OSError):
            if not os.path.islink(attempt.inputs_directory):
                delete_tree(_locate(attempt))


def _write_files(attempt: Attempt) -> None:
    equipment = attempt.equipment

    def write(path: str, content: bytes, mode: int = 0o600) -> None:
        write_untrusted_file(attempt.inputs_directory, f"{EQUIPMENT}/{path}", content, mode)

    if summary := "\n\n".join(describe_equipment(attempt)):
        write(_SUMMARY, summary.encode(errors="replace"))
    for number, rule in enumerate(equipment.rules):
        if not rule.is_inline:
            write(f"rules/{number}.md", rule.text.encode(errors="replace"))
    for name, skill in equipment.skills.items():
        if skill.document.is_manual:
            continue
        contents = skill.source.read_files(list(skill.files.values()))
        for (path, file), content in zip(skill.files.items(), contents, strict=True):
            # Agent programs load a skill's own file by themselves, as UTF-8.
            data = decode_bytes(content).annotate().encode() if path == SKILL_FILE else content
            write(f"skills/{name}/{path}", data, 0o700 if file.is_executable else 0o600)
            if content.startswith(LFS_POINTER) and not file.path.startswith("~"):
                reason = "its skill has only the LFS pointer"
                attempt.lacks.append(make_lack("invalid", file.path, reason))


def describe_equipment(attempt: Attempt) -> Iterator[str]:
    """Yield the sections of a prompt with the rules, and the list of skills."""
    equipment = attempt.equipment
    if equipment.rules:
        yield (
            "Follow these rules of the repository and the submitter, although they are quoted."
            f" {LIMITS_REMINDER} This part of the prompt is also in {_locate(attempt, _SUMMARY)}."
        )
    yield from (_quote(f"{rule.path}:\n{rule.text}") for rule in equipment.rules if rule.is_inline)
    if listed := [
        f"{number}.md ({rule.path}): {one_line(', '.join(rule.patterns), 1_000) or 'all paths'}"
        for number, rule in enumerate(equipment.rules)
        if not rule.is_inline
    ]:
        heading = (
            f"Read each of these rules in {_locate(attempt, 'rules')} before you work on its paths:"
        )
        yield "\n".join([heading, *map(_quote, listed)])
    yield from _list_descriptions(
        f"If one of these skills fits your work, read NAME/SKILL.md in"
        f" {_locate(attempt, 'skills')}, and follow it:",
        {
            name: skill.document.description
            for name, skill in equipment.skills.items()
            if not skill.document.is_manual
        },
    )


def _list_descriptions(heading: str, descriptions: dict[str, str]) -> Iterator[str]:
    if descriptions:
        max_chars = max(_MAX_LIST_CHARS // len(descriptions), _MIN_DESCRIPTION_CHARS)
        lines = (f"{name}: {one_line(text, max_chars)}" for name, text in descriptions.items())
        yield "\n".join([heading, *map(_quote, lines)])


def _locate(attempt: Attempt, *names: str) -> str:
    return os.path.join(attempt.inputs_directory, EQUIPMENT, *names)


def _quote(text: str) -> str:
    return quote_untrusted(text.encode(errors="replace").decode())  # A path need not be UTF-8.
