"""The git store of an agent's snapshots, in its identity directory or in a copy.

A snapshot is a commit without a parent or a date, so equal content has an equal id, and any one
can be dropped. Its message holds what a tree cannot: permissions, empty folders and omissions.

There are no refs, whose locks a kill would leave behind. Instead, each *record* is a file of JSON
lines that is replaced atomically, and garbage collection keeps its `commits`.
"""

from __future__ import annotations

import glob
import hashlib
import json
import os
import re
import shutil
import stat
import subprocess
import tempfile
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import IO, Any, Literal, get_args

from peer.agents.snapshots.scan import list_parents
from peer.home import lock
from peer.home.storage.paths import make_private_folder, write_private
from peer.platform.files import sync_folder
from peer.platform.process_trees import NO_WINDOW
from peer.platform.programs import absolute_path_entries, find_program
from soma_protocol.errors import SomaError
from soma_protocol.records import NamedTuple

STORE_FOLDER = "snapshots"
SCRATCH_FOLDER = "scratch"  # In a store, for files that a kill may leave behind.
_FOLDER_STATES = "write-folders"
MAX_HISTORY_BYTES = 512 << 20  # Beyond the size of the latest snapshot.
MAX_PACKS = 64
_MIN_KEPT_SNAPSHOTS = 4
_MIN_GARBAGE_BYTES = 32 << 20
_MAX_OUTPUT_BYTES = 256 << 20
_TIMEOUT_S = 240
_CONFIG = b"""[core]
bare = true
compression = 1
protectHFS = false
protectNTFS = false
quotePath = false
[fastimport]
unpackLimit = 0
[pack]
threads = 1
windowMemory = 128m
writeReverseIndex = false
"""
RecordName = Literal["latest", "export", "retained", "turn", "source"]


class GitError(SomaError):
    """git has rejected its input, or cannot use the store."""


class FileVersion(NamedTuple):
    """The state of a file or a link: its `st_mode`, the git id of its content, and its size."""

    mode: int
    blob: str
    size_bytes: int


class Snapshot(NamedTuple):
    """The state of a directory.

    Attributes:
        files: Its files and links, by path.
        omitted: The reason and the stamp of each path that is left out.
        folders: Further directories, which may be empty.
    """

    files: dict[str, FileVersion]
    omitted: dict[str, tuple[str, int]]
    folders: tuple[str, ...] = ()

    def omits(self, path: str) -> bool:
        """Return whether the state of a path is unknown."""
        return not self.omitted.keys().isdisjoint((path, *list_parents(path)))

    def list_differences(self, other: Snapshot) -> list[str]:
        """Return the sorted paths of the files that are not the same in another snapshot."""
        return sorted({path for path, _ in self.files.items() ^ other.files.items()})

    def list_folders(self) -> set[str]:
        """Return the paths of all directories."""
        paths = (*self.files, *self.omitted, *self.folders)
        return {parent for path in paths for parent in list_parents(path)}.union(self.folders)


def hash_blob(content: bytes) -> str:
    """Return the id that git gives to a file's content."""
    return hashlib.sha1(b"blob %d\0%b" % (len(content), content), usedforsecurity=False).hexdigest()


def _get_git_mode(mode: int) -> int:
    if stat.S_ISLNK(mode):
        return stat.S_IFLNK
    return 0o100755 if mode & stat.S_IXUSR else 0o100644


def _quote(path: str) -> bytes:
    return b'"%b"' % re.sub(rb'["\\\n]', lambda match: b"\\%03o" % match[0][0], os.fsencode(path))


class SnapshotStore:
    """A store whose lock is held. Its methods raise `SomaError` if git is missing or fails."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._packs = os.path.join(path, "objects", "pack")
        self._records: dict[RecordName, dict[str, Any]] = {}

    @cached_property
    def _search_path(self) -> str:
        """PATH without the agent's directory, where an engine could plant a `git`."""
        directory = self.load_record("source").get("directory", self.path)
        return os.pathsep.join(
            entry
            for entry in absolute_path_entries()
            if not any(
                Path(path).is_relative_to(directory) for path in (entry, os.path.realpath(entry))
            )
        )

    def require_git(self) -> str:
        """Return the path of git."""
        if git := find_program("git", self._search_path):
            return git
        raise SomaError("git is not installed", "install it")

    def load_record(self, name: RecordName) -> dict[str, Any]:
        """Return the fields of a record, or none if it is missing or damaged."""
        path = os.path.join(self.path, f"{name}.jsonl")
        if name not in self._records:
            with suppress(FileNotFoundError, ValueError), open(path, "rb") as file:
                header, *texts = file.read().split(b"\n")
                fields, names = json.loads(header)
                self._records[name] = fields | dict(zip(names, texts, strict=True))
        return self._records.get(name, {})

    def save_record(self, name: RecordName, fields: Mapping[str, object]) -> None:
        """Replace a record durably. A field of bytes is a line of JSON that is loaded unparsed."""
        texts = {key: value for key, value in fields.items() if isinstance(value, bytes)}
        header = json.dumps([{key: fields[key] for key in fields if key not in texts}, list(texts)])
        data = b"\n".join([header.encode(), *texts.values()])
        write_private(os.path.join(self.path, f"{name}.jsonl"), data)
        self._records[name] = dict(fields)

    def open_spool(self) -> IO[bytes]:
        """Return a private temporary file, for the input of git."""
        return tempfile.TemporaryFile(dir=self.path, prefix="tmp")

    @contextmanager
    def stream_git(self, *arguments: str, data: bytes | IO[bytes] = b"") -> Iterator[IO[bytes]]:
        """Yield the output of a git command with the input `data`. The block must read all."""
        kept_names = ("SYSTEMROOT", "LD_LIBRARY_PATH", "DEVELOPER_DIR")
        environment = {name: os.environ[name] for name in kept_names if name in os.environ}
        environment |= {"GIT_DIR": ".", "HOME": self.path, "GIT_ALLOC_LIMIT": "256m"}
        environment |= {
            "GIT_CONFIG_NOSYSTEM": "1",
            "GIT_ATTR_NOSYSTEM": "1",
            "PATH": self._search_path,
        }
        with self.open_spool() as source, self.open_spool() as errors:
            if isinstance(data, bytes):
                source.write(data)
                data = source
            data.flush()
            os.lseek(data.fileno(), 0, os.SEEK_SET)
            with subprocess.Popen(
                [self.require_git(), "--literal-pathspecs", *arguments],
                stdin=data,
                stdout=subprocess.PIPE,
                stderr=errors,
                cwd=self.path,
                env=environment,
                creationflags=NO_WINDOW,
                umask=0o077,
            ) as process:
                assert process.stdout is not None
                timer = threading.Timer(_TIMEOUT_S, process.kill)
                timer.daemon = True
                timer.start()
                try:
                    yield process.stdout
                    process.wait()
                finally:
                    timer.cancel()
                    process.kill()
            if process.returncode:
                errors.seek(0)
                reason = errors.readline(200).decode(errors="replace").strip()
                raise self._make_error(f"git {arguments[0]} failed ({reason or 'no reason given'})")

    def _make_error(self, problem: str) -> GitError:
        return GitError(problem, f"check git and the disk, or delete {self.path} to start anew")

    def run_git(self, *arguments: str, data: bytes | IO[bytes] = b"") -> bytes:
        """Return the output of a git command with the input `data`."""
        with self.stream_git(*arguments, data=data) as stream:
            output = stream.read(_MAX_OUTPUT_BYTES)
            if stream.read(1):
                raise self._make_error(f"the output of git {arguments[0]} is too long")
        return output

    def write_commit(
        self,
        spool: IO[bytes],
        snapshot: Snapshot,
        base_tree: str,
        base_files: Mapping[str, FileVersion],
    ) -> tuple[str, str]:
        """Store a snapshot with one process, and return the ids of its commit and its tree.

        Args:
            spool: The contents that the store lacks, written by `add_blob`.
            snapshot: The snapshot.
            base_tree: A stored tree, which saves time if it is similar, or "".
            base_files: The files of that tree.
        """
        files = snapshot.files
        modes = {path: mode for path, (mode, _, _) in files.items() if mode != _get_git_mode(mode)}
        fields = {"modes": modes, "omitted": snapshot.omitted, "folders": snapshot.folders}
        message = json.dumps(fields, sort_keys=True).encode()
        spool.write(b"commit refs/new\nmark :1\ncommitter peer <> 0 +0000\n")
        spool.write(b"data %d\n%b\n" % (len(message), message))
        if base_files:
            spool.write(b'M 040000 %b ""\n' % base_tree.encode())
        spool.writelines(b"D %b\n" % _quote(path) for path in base_files.keys() - files.keys())
        spool.writelines(
            b"M %o %b %b\n" % (_get_git_mode(version.mode), version.blob.encode(), _quote(path))
            for path, version in files.items()
            if version != base_files.get(path)
        )
        spool.write(b'\nget-mark :1\nls :1 ""\nreset refs/new\n\ndone\n')
        output = self.run_git("fast-import", "--quiet", "--done", "--depth=0", data=spool)
        sync_folder(self._packs)
        commit, _, _, tree, *_ = output.decode().split()
        return commit, tree

    def read_objects(self, ids: Collection[str]) -> Iterator[bytes]:
        """Yield the content of each blob or commit, in order."""
        if not ids:
            return
        with self.stream_git("cat-file", "--batch", data="\n".join(ids).encode()) as stream:
            for object_id in ids:
                size = stream.readline().rpartition(b" ")[2].strip()
                content = stream.read(int(size)) if size.isdigit() else None
                if content is None or stream.read(1) != b"\n":
                    raise self._make_error(f"the snapshots lack the object {object_id}")
                yield content

    def select_commits(self, ids: Iterable[str]) -> list[str]:
        """Return the ids that name stored commits."""
        output = self.run_git("cat-file", "--batch-check", data="\n".join(ids).encode())
        return re.findall(r"(?m)^(\w+) commit ", output.decode())

    def has_commits(self, ids: Collection[str]) -> bool:
        """Return whether all of some commits are stored."""
        return self.select_commits(ids) == list(ids)

    def merge_texts(self, present: bytes, base: bytes, target: bytes) -> bytes | None:
        """Return the three-way merge of texts, or None if they conflict or are binary."""
        paths = [os.path.join(self.path, f"tmp-{name}") for name in ("present", "base", "target")]
        try:
            for path, content in zip(paths, (present, base, target), strict=True):
                Path(path).write_bytes(content)
            return self.run_git("merge-file", "-p", *paths)
        except GitError:
            return None
        finally:
            self.delete_files(paths)

    def list_tree(self, commit: str, *paths: str) -> Iterator[tuple[str, FileVersion]]:
        """Yield all files and directories of a commit, or those that lead to some paths."""
        output = self.run_git("ls-tree", "-rtlz", commit, "--", *paths)
        for line in re.finditer(rb"(\d+) (\w+) (\w+) +(\S+)\t([^\0]*)\0", output):
            mode, kind, blob, size, path = line.groups()
            if kind == b"blob" and not size.isdigit():
                raise self._make_error(f"the snapshots lack the object {blob.decode()}")
            size_bytes = int(size) if kind == b"blob" else 0
            yield os.fsdecode(path), FileVersion(int(mode, 8), blob.decode(), size_bytes)

    def list_pack_files(self) -> set[str]:
        """Return the paths of the packs, their indexes, and the parts that a kill has left."""
        return {os.path.join(self._packs, name) for name in os.listdir(self._packs)}

    def delete_files(self, paths: Iterable[str]) -> None:
        """Delete files of the store. A pack's index goes first, so git never sees half a pair."""
        for path in sorted(paths):
            with suppress(FileNotFoundError):
                os.chmod(path, 0o600)  # Windows deletes no read-only file.
                os.unlink(path)

    def collect_garbage(self) -> None:
        """Compress the kept commits and delete all others, if enough has been added."""
        sizes = sorted(map(os.path.getsize, self.list_pack_files()))
        has_grown = sizes and sum(sizes[:-1]) > max(_MIN_GARBAGE_BYTES, sizes[-1] // 2)
        if len(sizes) < 2 * MAX_PACKS and not has_grown:
            return
        latest = self.load_record("latest")
        max_bytes = MAX_HISTORY_BYTES + latest.get("size_bytes", 0)
        history = latest.get("commits", [])
        while self._repack() > max_bytes and len(history) > _MIN_KEPT_SNAPSHOTS:
            history = history[-max(len(history) // 2, _MIN_KEPT_SNAPSHOTS) :]
            self.save_record("latest", latest | {"commits": history})
        self.delete_files(
            os.path.join(self.path, name)
            for name in os.listdir(self.path)
            if name.startswith(("tmp", "fast_import_crash")) or name.endswith(".new")
        )
        shutil.rmtree(os.path.join(self.path, SCRATCH_FOLDER), ignore_errors=True)

    def _repack(self) -> int:
        """Replace all packs by one with the kept commits, and return its size in bytes."""
        records = map(self.load_record, get_args(RecordName))
        kept = (commit for record in records for commit in reversed(record.get("commits", [])))
        data = "".join(f"{commit}\n" for commit in self.select_commits(kept)).encode()
        options = ("-q", "--revs", "--delta-base-offset", "objects/pack/pack")
        name = self.run_git("pack-objects", *options, data=data).decode().strip()
        sync_folder(self._packs)
        self.delete_files(path for path in self.list_pack_files() if name not in path)
        return sum(map(os.path.getsize, self.list_pack_files()))


def add_blob(spool: IO[bytes], content: bytes) -> None:
    """Add a file's content to the input of `SnapshotStore.write_commit`."""
    spool.writelines((b"blob\ndata %d\n" % len(content), content, b"\n"))


def locate_folder_state(folder: str, path: str) -> str:
    """Return the directory that holds the store and the records for a folder that an agent writes.

    Args:
        folder: The agent's identity directory.
        path: The absolute path of a `write` folder, or "" for the agent's own directory.
    """
    name = hashlib.sha256(os.fsencode(path)).hexdigest()[:16]
    return os.path.join(folder, _FOLDER_STATES, name) if path else folder


def list_folder_states(folder: str) -> list[str]:
    """Return the results of `locate_folder_state` for the `write` folders that turns have had."""
    return sorted(glob.glob(os.path.join(glob.escape(folder), _FOLDER_STATES, "*")))


def has_record(folder: str, name: RecordName) -> bool:
    """Return whether the store in a directory has a record. This needs no lock."""
    return os.path.exists(os.path.join(folder, STORE_FOLDER, f"{name}.jsonl"))


@contextmanager
def open_store(folder: str) -> Iterator[SnapshotStore]:
    """Lock the store in an identity directory or a copy for a block, creating it if necessary.

    Raises:
        SomaError: The store cannot be used, or the block has raised `OSError`.
    """
    path = os.path.abspath(os.path.join(folder, STORE_FOLDER))
    make_private_folder(os.path.join(path, "objects", "pack"))
    make_private_folder(os.path.join(path, "refs"))
    try:
        with lock.wait_for_lock(path, "store.lock", lambda: None):
            if not os.path.exists(os.path.join(path, "HEAD")):
                write_private(os.path.join(path, "config"), _CONFIG)
                write_private(os.path.join(path, "HEAD"), b"ref: refs/heads/main\n")
            yield SnapshotStore(path)
    except OSError as error:
        raise SomaError(
            f"cannot use {error.filename or path!r} ({error.strerror})",
            "check its permissions and the free space",
        ) from error
