"""Keep an engine from losing files in its sandbox's private HOME (CONFINE-7).

Programs need a writable HOME, so `mv invoice.txt ~/` cannot fail, and that directory is deleted
with the sandbox. Its visible files are therefore copied to the agent's directory first. Links in it
make `~/Accounts` mean the owner's folder, if the agent may use any part of that.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from peer.agents.runner.context import RunningTurn
from peer.agents.snapshots.scan import MAX_DEPTH
from peer.engines.sandbox.policy import Sandbox
from peer.platform.files import is_folder
from peer.platform.untrusted_trees import OpenDirectory, open_parent, open_tree
from soma_protocol.records import replace

_PROGRAM_FOLDERS = ("go", "Library")  # Programs keep their caches there, and in hidden folders.


@contextmanager
def open_private_home(turn: RunningTurn, sandbox: Sandbox, remarks: list[str]) -> Iterator[Sandbox]:
    """Yield the policy with a HOME apart from TMPDIR, and add to `remarks` if it has files left."""
    home = Path(sandbox.scratch, "home")
    home.mkdir()
    user_home = Path.home().resolve()
    granted = turn.granted_folders
    for path in map(Path, (sandbox.directory, *granted.read_only, *granted.writable)):
        if user_home in path.parents:
            name = path.relative_to(user_home).parts[0]
            if not (_belongs_to_programs(name) or (home / name).is_symlink()):
                (home / name).symlink_to(user_home / name)
    try:
        yield replace(sandbox, environment={**sandbox.environment, "HOME": str(home)})
    finally:
        folder = f"home-of-turn-{turn.id}"
        try:
            if _copy_visible_files(str(home), sandbox.directory, folder):
                remarks.append(f"it wrote to the sandbox's own `~`; those files are in {folder}/")
        except OSError as error:
            remarks.append(f"files in the sandbox's own `~` may be lost ({error.strerror})")


def _belongs_to_programs(name: str) -> bool:
    return name.startswith(".") or name in _PROGRAM_FOLDERS


def _copy_visible_files(home: str, directory: str, folder: str) -> bool:
    """Copy to a new folder in a directory, following no link. Return whether there was a file."""
    with open_tree(home) as root:
        paths = list(_list_visible_files(root, ""))
    for path in paths:
        with (
            open_parent(home, path) as (source, name),
            source.open_file(name) as original,
            open_parent(directory, f"{folder}/{path}", creates=True) as (target, _),
            target.create_file(name) as copy,
        ):
            shutil.copyfileobj(original, copy)
    return bool(paths)


def _list_visible_files(directory: OpenDirectory, prefix: str) -> Iterator[str]:
    for entry in directory.scan():
        if not prefix and _belongs_to_programs(entry.name):
            continue
        if entry.is_file(follow_symlinks=False):
            yield prefix + entry.name
        elif is_folder(entry.stat(follow_symlinks=False)) and prefix.count("/") < MAX_DEPTH:
            with directory.enter(entry.name) as child:
                yield from _list_visible_files(child, f"{prefix}{entry.name}/")
