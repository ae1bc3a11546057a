"""Select the parts of an agent's memory file that may be published without review (LEARN-2)."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from peer.catalog import get_program
from peer.core.secret_formats import find_secret
from peer.knowledge.learning.privacy import is_personal, mask_home_directory
from peer.knowledge.markdown.discovery import ProjectNotes
from peer.knowledge.markdown.sections import Document, parse_document
from peer.sessions.repository import find_repository, identify_repository

_MAX_FRONT_MATTER_CHARS = 1_000
_PRIVATE_FIELD = re.compile(
    r"(?i)\b(type|scope|visibility): ['\"]?(user|private|personal)\b|\bprivate: (true|yes)\b"
)


def read_project_notes(program_name: str, file: str, text: str) -> Iterator[tuple[str, Document]]:
    """Yield each repository that a memory file is about, with the sections fit for the team.

    Notes from outside a repository are left out. So is the front matter, through which an agent
    could otherwise choose topics and triggers.
    """
    program = get_program(program_name)
    notes: ProjectNotes = program.load(program.project_notes)
    for directory, markdown in notes.split_by_project(file, text):
        repository = find_repository(directory) if os.path.isdir(directory) else None
        if repository is None or _is_home_directory(repository.root):
            continue
        relative = markdown.replace(repository.root + os.sep, "")
        document = parse_document(mask_home_directory(relative))
        # Front matter that cannot be parsed may still ask for privacy.
        fields = [": ".join(field) for field in document.fields.items()]
        if any(map(_PRIVATE_FIELD.search, fields or [markdown[:_MAX_FRONT_MATTER_CHARS]])):
            continue
        sections = [
            section
            for section in document.sections
            if not is_personal(section.body, section.heading)
            and not find_secret(f"{section.heading}\n{section.body}")
        ]
        if identifier := identify_repository(repository.root):
            yield identifier, Document({}, sections)


def _is_home_directory(path: str) -> bool:
    """Recognise a repository of dotfiles, which contains every other directory of the user."""
    return os.path.realpath(path) == os.path.realpath(os.path.expanduser("~"))
