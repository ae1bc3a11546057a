"""Keep an engine from losing files in its sandbox's private HOME (CONFINE-7).

Programs need a writable HOME, so `mv invoice.txt ~/` cannot fail, and that directory is deleted
with the sandbox. Its files are therefore copied to the agent's directory first. A hidden one counts
only if it is older than the turn, and so was moved there; programs create the others. Links in the
directory make `~/Accounts` mean the owner's folder, if the agent may use any part of that.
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

# Package managers unpack files with their old dates into these.
_CACHES = (".bun", ".cache", ".cargo", ".gem", ".gradle", ".local", ".m2", ".npm", ".rustup")
_VISIBLE_CACHES = ("go", "Library")


@contextmanager
def open_private_home(turn: RunningTurn, sandbox: Sandbox, remarks: list[str]) -> Iterator[Sandbox]:
    """Yield the policy with a HOME apart from TMPDIR, and add to `remarks` if it has files left."""
    home = Path(sandbox.scratch, "home")
    home.mkdir()
    started_ns = home.stat().st_mtime_ns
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
            if _rescue_files(str(home), sandbox.directory, folder, started_ns):
                remarks.append(f"it wrote to the sandbox's own `~`; those files are in {folder}/")
        except OSError as error:
            remarks.append(f"files in the sandbox's own `~` may be lost ({error.strerror})")


def _belongs_to_programs(name: str) -> bool:
    return name.startswith(".") or name in _VISIBLE_CACHES


def _rescue_files(home: str, directory: str, folder: str, started_ns: int) -> bool:
    """Copy to a new folder in a directory, following no link. Return whether there was a file."""
    with open_tree(home) as root:
        paths = [
            path
            for path, modified_ns in _list_files(root, "")
            if not path.startswith(".") or modified_ns < started_ns
        ]
    for path in paths:
        with (
            open_parent(home, path) as (source, name),
            source.open_file(name) as original,
            open_parent(directory, f"{folder}/{path}", creates=True) as (target, _),
            target.create_file(name) as copy,
        ):
            shutil.copyfileobj(original, copy)
    return bool(paths)


def _list_files(directory: OpenDirectory, prefix: str) -> Iterator[tuple[str, int]]:
    """Yield the path and the modification time of each file outside the caches."""
    for entry in directory.scan():
        if not prefix and entry.name in (*_CACHES, *_VISIBLE_CACHES):
            continue
        status = entry.stat(follow_symlinks=False)
        if entry.is_file(follow_symlinks=False):
            yield prefix + entry.name, status.st_mtime_ns
        elif is_folder(status) and prefix.count("/") < MAX_DEPTH:
            with directory.enter(entry.name) as child:
                yield from _list_files(child, f"{prefix}{entry.name}/")
