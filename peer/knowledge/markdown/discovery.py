"""Follow the memory that agent programs keep about projects, including future projects (LEARN-2).

Each memory becomes an ordinary followed path, so the user can list it and stop following it. Every
member of the cluster can read an insight, so publishing pauses while one of them is a guest.
Every tick runs this module, so it must stay light.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Protocol

from peer.catalog import list_programs
from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.governance.authorization import get_authorization
from peer.governance.trusted_peers import is_trusted_name
from peer.knowledge.markdown.files import is_within, locate_program_directory
from peer.storage import state_keys
from peer.storage.knowledge.imports import ImportedPath, ImportOptions
from soma_protocol.relay import LOCAL_TOPIC


class ProjectNotes(Protocol):
    """The notes that an agent program writes about projects by itself."""

    def list_paths(self, directory: str) -> list[str]:
        """Return the files or directories with notes in the program's own directory."""

    def split_by_project(self, file: str, text: str) -> Iterator[tuple[str, str]]:
        """Yield the working directory and the Markdown of a file's notes about each project."""


def record_memory_directories(peer: LocalPeer) -> None:
    """Store the programs' directories, because scheduled ticks lack the shell's variables."""
    with peer.home.transaction():
        for program in list_programs():
            if program.project_notes:
                key = state_keys.MEMORY_DIRECTORY[program.name]
                peer.home.state.put(key, locate_program_directory(program))


def list_memory_paths(peer: LocalPeer) -> Iterator[tuple[str, str]]:
    """Yield the program and the path of each memory on this machine, if the user has agreed."""
    for program in list_programs() if peer.settings.memory.learn != "no" else ():
        if program.project_notes:
            notes: ProjectNotes = program.load(program.project_notes)
            directory = peer.home.state.get(state_keys.MEMORY_DIRECTORY[program.name])
            for path in notes.list_paths(directory or locate_program_directory(program)):
                yield program.name, path


def discover_memories(peer: LocalPeer) -> None:
    """Follow new memories. A path that the user has imported or unfollowed is left as it is."""
    known = {entry.path for entry in peer.home.imports.list_paths()}
    for program, path in list_memory_paths(peer):
        is_known = path in known or any(is_within(path, root) for root in known)
        if not is_known and path.isprintable() and os.path.realpath(path) == path:
            options = ImportOptions(topics=(LOCAL_TOPIC,), memory_of=program)
            entry = ImportedPath(path, options, is_followed=True, fingerprint="")
            with peer.home.transaction():
                peer.home.imports.put_path(entry)


def check_memory_consent(peer: LocalPeer) -> bool:
    """Return whether discovered memories may be published now, and report a pause to the user."""
    home = peer.home
    consent = peer.settings.memory.learn
    paths = home.imports.list_paths()
    has_memories = any(entry.is_followed and entry.options.memory_of for entry in paths)
    guests = _list_guests(peer) if consent == "yes" and has_memories else ""
    if guests != (home.state.get(state_keys.MEMORY_GUESTS) or ""):
        with home.transaction():
            home.state.put(state_keys.MEMORY_GUESTS, guests)
            _report_pause(peer, guests)
    return consent != "no" and not guests


def _list_guests(peer: LocalPeer) -> str:
    roster = get_authorization(peer).roster
    members = roster.members if roster else ()
    names = [
        member.name
        for member in members
        if member.active and not (member.pool and peer.is_encrypted)
    ]
    return one_line(", ".join(name for name in names if not is_trusted_name(peer, name)), 100)


def _report_pause(peer: LocalPeer, guests: str) -> None:
    now_ms = peer.clock.wall_ms()
    if not guests:
        peer.home.problems.resolve("paused_learning", now_ms)
        return
    text = f"your agents' memory is not being shared, because guests could read it: {guests}"
    remedy = (
        "allow that with `peer config set memory.learn with-guests`, "
        "or stop with `peer config set memory.learn no`"
    )
    peer.home.problems.open_or_update("paused_learning", "warn", text, remedy, now_ms)
