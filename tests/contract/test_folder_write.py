"""Writes of the folder backend: call order, failures, crashes, file modes and Windows behaviour."""

from __future__ import annotations

import errno
import itertools
import os
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from soma_protocol.errors import (
    MissingError,
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry.folder import FolderShare
from soma_registry.interface import content_digest
from soma_registry.platform import O_PATH
from tests.contract.rigs import FOLDER_ACCESS_MODES, FolderRig


@pytest.fixture(params=FOLDER_ACCESS_MODES)
def rig(request: pytest.FixtureRequest, tmp_path: Path) -> FolderRig:
    rig = FolderRig(tmp_path, by_descriptor=request.param)
    rig.share.make_folder("f")
    rig.share.write("f/a", b"old content")
    return rig


@pytest.mark.parametrize("known", [b"old content", b"older content"])
def test_batch_read_transfers_a_file_once_whether_or_not_it_has_changed(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch, known: bytes
) -> None:
    """SHARE-5."""
    chunks: list[bytes] = []
    read = os.read

    def read_and_record(descriptor: int, size: int) -> bytes:
        chunks.append(read(descriptor, size))
        return chunks[-1]

    monkeypatch.setattr(os, "read", read_and_record)
    rig.share.read_many(["f/a"], 99, [content_digest(known)])
    assert chunks == [b"old content"]


class Tracer:
    """Records the system calls of a write, and runs `hooks[n]` at step number `n`.

    Opening parent folders does not count as a step. A hook runs before its call, except that it
    runs after `close`.
    """

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.calls: list[str] = []
        self.hooks: dict[int, Callable[[], object]] = {}
        self.files: dict[int, str] = {}
        for call in ("open", "fchmod", "write", "fsync", "close", "replace"):
            patch.setattr(os, call, self.wrap(call, getattr(os, call)))

    def wrap(self, call: str, real: Callable[..., Any]) -> Callable[..., Any]:
        def wrapped(*args: Any, **kwargs: Any) -> Any:
            description = self.describe(call, args)
            if description is None:
                return real(*args, **kwargs)
            self.calls.append(description)
            hook = self.hooks.get(len(self.calls) - 1, lambda: None)
            if call == "close":
                real(*args)
                return hook()
            hook()
            result = real(*args, **kwargs)
            if call == "open":
                self.files[result] = description.removeprefix("open ")
            return result

        return wrapped

    def describe(self, call: str, args: tuple[Any, ...]) -> str | None:
        if call == "replace":
            return f"rename {Path(args[0]).name} {Path(args[1]).name}"
        if call == "open":
            path, flags = args[:2]
            name = "folder" if flags & os.O_DIRECTORY else Path(path).name
            return None if flags & O_PATH else f"open {name}"
        name = self.files.pop(args[0], "") if call == "close" else self.files.get(args[0], "")
        return f"{call} {name}" if name else None


def make_raiser(error: BaseException) -> Callable[[], object]:
    def raise_error() -> object:
        raise error

    return raise_error


@pytest.fixture(autouse=True)
def strict_umask() -> Iterator[None]:
    """Let no new file have the right mode, so that a write has all of its steps."""
    previous = os.umask(0o077)
    yield
    os.umask(previous)


WRITE_STEPS = [
    *("open .core.00000001", "fchmod .core.00000001", "write .core.00000001"),
    *("fsync .core.00000001", "close .core.00000001", "rename .core.00000001 a"),
    *("open a", "fsync a", "close a", "open folder", "fsync folder", "close folder"),
]


@pytest.mark.posix
def test_write_syncs_file_then_renames_then_syncs_folder(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-9."""
    tracer = Tracer(monkeypatch)
    rig.share.write("f/a", b"new content")
    assert tracer.calls == WRITE_STEPS


ERRORS_BY_CODE = [
    (errno.ENOSPC, ShareFullError),
    (errno.EDQUOT, ShareFullError),
    (errno.EROFS, ShareDeniedError),
    (errno.EIO, ShareUnavailableError),
    (errno.ESTALE, ShareUnavailableError),
]


@pytest.mark.parametrize(("code", "error"), ERRORS_BY_CODE)
@pytest.mark.parametrize("step", range(len(WRITE_STEPS)), ids=WRITE_STEPS)
@pytest.mark.posix
def test_failure_at_any_step_of_a_write_leaves_old_or_new_content(
    rig: FolderRig,
    monkeypatch: pytest.MonkeyPatch,
    step: int,
    code: int,
    error: type[ShareError],
) -> None:
    """SHARE-9, SHARE-15: no temporary file remains, and the content is old until the rename."""
    with monkeypatch.context() as patch:
        tracer = Tracer(patch)
        tracer.hooks[step] = make_raiser(OSError(code, os.strerror(code)))
        # A drive without file modes rejects fchmod, and the final name may already hold another
        # user's file. Neither is an error.
        tolerated = code == errno.EROFS and WRITE_STEPS[step] in ("fchmod .core.00000001", "open a")
        if tolerated:
            rig.share.write("f/a", b"new content")
        else:
            with pytest.raises(error, match="f/a"):
                rig.share.write("f/a", b"new content")
    renamed = any(call.startswith("rename") for call in tracer.calls)
    assert renamed == (tolerated or step >= 5)
    has_new_content = tolerated or step > 5
    assert rig.share.read("f/a", 99) == (b"new content" if has_new_content else b"old content")
    assert os.listdir(rig.root / "f") == ["a"]
    rig.share.write("f/a", b"next content")
    assert rig.share.read("f/a", 99) == b"next content"


@pytest.mark.posix
def test_interrupted_write_leaves_no_temporary_file(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-9."""
    for step in range(1, 6):
        with monkeypatch.context() as patch:
            Tracer(patch).hooks[step] = make_raiser(KeyboardInterrupt())
            with pytest.raises(KeyboardInterrupt):
                rig.share.write("f/a", b"new content")
        assert os.listdir(rig.root / "f") == ["a"]


@pytest.mark.integration
@pytest.mark.parametrize("step", range(len(WRITE_STEPS)), ids=WRITE_STEPS)
@pytest.mark.posix
def test_kill_at_any_step_of_a_write_leaves_old_or_new_content(rig: FolderRig, step: int) -> None:
    """SHARE-9."""
    child = os.fork()
    if child == 0:
        with pytest.MonkeyPatch.context() as patch:
            Tracer(patch).hooks[step] = lambda: os._exit(9)
            try:
                rig.share.write("f/a", b"new content")
            finally:
                os._exit(0)  # The child must never return into pytest.
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 9
    assert rig.share.read("f/a", 99) == (b"new content" if step > 5 else b"old content")
    assert rig.share.list_names("f", 9) == ["a"]
    rig.share.write("f/a", b"next content")  # A temporary file of this name may remain.
    assert rig.share.read("f/a", 99) == b"next content"


def test_file_is_written_completely_when_the_os_accepts_it_in_small_pieces(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-9."""
    real_write = os.write
    monkeypatch.setattr(os, "write", lambda fd, data: real_write(fd, bytes(data)[:3]))
    rig.share.write("f/a", b"0123456789")
    assert rig.share.read("f/a", 99) == b"0123456789"


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOTSUP, errno.ENOSYS])
def test_write_succeeds_when_fsync_is_unsupported(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    """SHARE-9."""
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", lambda fd: make_raiser(OSError(code, os.strerror(code)))())
        rig.share.write("f/a", b"new")
        rig.share.make_folder("g")
    assert rig.share.read("f/a", 99) == b"new"


@pytest.mark.posix
def test_make_folder_syncs_parent_of_each_new_folder(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-9."""
    tracer = Tracer(monkeypatch)
    rig.share.make_folder("f/g/h")
    assert tracer.calls.count("fsync folder") == 2


@pytest.mark.posix
def test_write_succeeds_when_file_is_removed_right_after_rename(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-9: a file that disappears between the rename and the final sync was delivered."""
    Tracer(monkeypatch).hooks[6] = lambda: os.unlink(rig.root / "f/a")
    rig.share.write("f/a", b"message")
    assert os.listdir(rig.root / "f") == []


@pytest.mark.posix
def test_lost_temporary_file_is_not_reported_as_missing_folder(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SHARE-15: callers interpret a missing folder as "the recipient has no inbox"."""
    with monkeypatch.context() as patch:
        Tracer(patch).hooks[5] = lambda: os.unlink(rig.root / "f/.core.00000001")
        with pytest.raises(ShareUnavailableError, match="temporary"):
            rig.share.write("f/a", b"x")
    with monkeypatch.context() as patch:
        Tracer(patch).hooks[0] = lambda: (rig.root / "f").rename(rig.root / "g")
        if rig.folder.by_descriptor:
            rig.share.write("f/a", b"followed its folder")
            assert rig.share.read("g/a", 99) == b"followed its folder"
        else:
            with pytest.raises(MissingError):
                rig.share.write("f/a", b"x")


@pytest.mark.posix
def test_write_picks_another_temporary_name_instead_of_overwriting_an_existing_file(
    tmp_path: Path,
) -> None:
    """SHARE-9."""
    nonces = itertools.chain("1112", itertools.repeat("1"))
    share = FolderShare.create(str(tmp_path / "s"), "core", lambda: next(nonces))
    taken = tmp_path / "s/.core.1"
    taken.symlink_to(tmp_path / "secret")
    share.write("a", b"x")
    with pytest.raises(ShareUnavailableError, match="File exists"):
        share.write("a", b"y")
    assert share.read("a", 9) == b"x"
    assert not (tmp_path / "secret").exists()


def test_write_with_path_traversal_in_its_temporary_file_name_raises_value_error(
    tmp_path: Path,
) -> None:
    """SHARE-1."""
    share = FolderShare.create(str(tmp_path / "s"), "core", lambda: "../x")
    with pytest.raises(ValueError, match=r"\.\./x"):
        share.write("a", b"x")


@pytest.mark.posix
class TestModes:
    @pytest.fixture(params=[0o077, 0o027, 0o000], ids=oct, autouse=True)
    def umask(self, request: pytest.FixtureRequest) -> Iterator[None]:
        before = os.umask(request.param)
        yield
        os.umask(before)

    def mode(self, path: Path) -> str:
        return oct(stat.S_IMODE(path.stat().st_mode))

    def test_permissions_of_created_files_and_folders_do_not_depend_on_the_umask(
        self, rig: FolderRig
    ) -> None:
        """LAYOUT-5."""
        rig.share.make_folder("p/core/inbox", shared=True)
        rig.share.make_folder("p/core/outbox/feed")
        rig.share.write("p/core/a", b"x")
        rig.share.write("p/core/a", b"y")
        assert self.mode(rig.root / "p/core/a") == "0o644"
        assert self.mode(rig.root / "p/core/inbox") == "0o1777"
        for folder in ("p", "p/core", "p/core/outbox", "p/core/outbox/feed"):
            assert int(self.mode(rig.root / folder), 8) & 0o755 == 0o755

    def test_new_shared_folder_is_accessible_to_other_users(self, tmp_path: Path) -> None:
        """LAYOUT-5: otherwise no other user could join the network."""
        FolderShare.create(str(tmp_path / "new"), "core", lambda: "x")
        assert int(self.mode(tmp_path / "new"), 8) & 0o755 == 0o755

    def test_make_folder_adds_missing_permissions_to_existing_folder(self, rig: FolderRig) -> None:
        """LAYOUT-5: a crash can leave a folder private. Extra bits set by the owner are kept."""
        (rig.root / "inbox").mkdir(mode=0o700)
        os.chmod(rig.root / "inbox", 0o2770)
        rig.share.make_folder("inbox")
        assert self.mode(rig.root / "inbox") == "0o2775"
        rig.share.make_folder("inbox", shared=True)
        assert self.mode(rig.root / "inbox") == "0o3777"


@pytest.mark.posix
def test_write_succeeds_when_drive_rejects_chmod(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LAYOUT-5."""
    denied = make_raiser(OSError(errno.EPERM, "Operation not permitted"))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fchmod", lambda fd, mode: denied())
        rig.share.make_folder("inbox", shared=True)
        rig.share.write("inbox/a", b"x")
    assert rig.share.read("inbox/a", 9) == b"x"


WITHOUT_POSIX_SCRIPT = """
import os, stat, sys
for name in "O_NOFOLLOW O_NONBLOCK O_DIRECTORY O_CLOEXEC O_NOCTTY O_PATH fchmod".split():
    delattr(os, name)
os.supports_dir_fd.clear()
import errno
del errno.EDQUOT
from soma_registry.folder import FolderShare
share = FolderShare.create(sys.argv[1], "core", lambda: "1")
assert not share.by_descriptor
share.make_folder("p/inbox", shared=True)
share.write("p/inbox/a", b"message")
assert share.read_many(["p/inbox/a"], 9) == [b"message"]
assert share.list_entries("p/inbox", 9) == [("a", 7)]
share.remove("p")
assert share.list_names("", 9) == []
"""


class TestWindows:
    """Windows behaviour that can be simulated elsewhere: missing calls and sharing violations."""

    @pytest.mark.integration
    @pytest.mark.posix
    def test_shared_folder_works_without_posix_only_apis(self, root: Path, tmp_path: Path) -> None:

        command = [sys.executable, "-c", WITHOUT_POSIX_SCRIPT, str(tmp_path / "share")]
        subprocess.run(command, cwd=root, check=True, timeout=60)

    @pytest.fixture
    def pauses(self, rig: FolderRig, monkeypatch: pytest.MonkeyPatch) -> list[float]:
        rig.folder.by_descriptor = False
        pauses: list[float] = []
        monkeypatch.setattr("soma_registry.folder.sleep", pauses.append)
        return pauses

    def fail_as_in_use(
        self, winerror: int, times: float, real: Callable[..., Any]
    ) -> Callable[..., Any]:
        calls = itertools.count()

        def wrapped(*args: Any, **kwargs: Any) -> Any:
            if next(calls) >= times:
                return real(*args, **kwargs)
            error = PermissionError(errno.EACCES, "in use")
            error.winerror = winerror  # type: ignore[attr-defined]
            raise error

        return wrapped

    @pytest.mark.posix
    def test_shared_folder_works_without_directory_descriptors_or_fchmod(
        self, rig: FolderRig, pauses: list[float], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """SHARE-9, SHARE-11."""
        monkeypatch.delattr(os, "O_DIRECTORY")
        monkeypatch.delattr(os, "fchmod")
        rig.share.make_folder("p/inbox", shared=True)
        rig.share.write("p/inbox/a", b"x")
        assert rig.share.read_many(["p/inbox/a"], 9) == [b"x"]
        assert rig.share.list_entries("p/inbox", 9) == [("a", 1)]
        rig.share.remove("p")
        assert rig.share.list_names("", 9) == ["f"]
        assert pauses == []

    def test_operation_is_retried_when_windows_reports_file_in_use(
        self, rig: FolderRig, pauses: list[float], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """SHARE-15: a reader holds the file open only briefly."""
        with monkeypatch.context() as patch:
            patch.setattr(os, "replace", self.fail_as_in_use(5, 2, os.replace))
            rig.share.write("f/a", b"new")
        assert rig.share.read("f/a", 9) == b"new"
        assert len(pauses) == 2
        with monkeypatch.context() as patch:
            patch.setattr(os, "open", self.fail_as_in_use(32, 1, os.open))
            assert rig.share.read_many(["f/a"], 9) == [b"new"]
        with monkeypatch.context() as patch:
            patch.setattr(os, "unlink", self.fail_as_in_use(33, 1, os.unlink))
            rig.share.remove("f/a")
        assert rig.share.list_names("f", 9) == []

    @pytest.mark.parametrize("code", [errno.EACCES, errno.EBUSY])
    def test_file_in_use_error_on_mounted_windows_drive_is_retried(
        self, rig: FolderRig, pauses: list[float], monkeypatch: pytest.MonkeyPatch, code: int
    ) -> None:
        """SHARE-15: clients on other systems report it as EACCES or EBUSY."""

        def in_use(times: int, real: Callable[..., Any]) -> Callable[..., Any]:
            calls = itertools.count()

            def wrapped(*args: Any, **kwargs: Any) -> Any:
                if next(calls) >= times:
                    return real(*args, **kwargs)
                raise OSError(code, os.strerror(code))

            return wrapped

        with monkeypatch.context() as patch:
            patch.setattr(os, "replace", in_use(3, os.replace))
            rig.share.write("f/a", b"new")
        assert rig.share.read("f/a", 9) == b"new"
        with monkeypatch.context() as patch:
            patch.setattr(os, "unlink", in_use(3, os.unlink))
            rig.share.remove("f/a")
        assert rig.share.list_names("f", 9) == []
        assert len(pauses) == 6

    @pytest.mark.parametrize(
        ("winerror", "error"), [(5, ShareDeniedError), (32, ShareUnavailableError)]
    )
    def test_retries_after_windows_file_in_use_error_are_bounded(
        self,
        rig: FolderRig,
        pauses: list[float],
        monkeypatch: pytest.MonkeyPatch,
        winerror: int,
        error: type[ShareError],
    ) -> None:
        """SHARE-9, SHARE-15: Windows error 5 may also mean a real lack of permission."""
        with monkeypatch.context() as patch:
            for call in ("replace", "unlink"):
                real = getattr(os, call)
                patch.setattr(os, call, self.fail_as_in_use(winerror, float("inf"), real))
            with pytest.raises(error):
                rig.share.write("f/a", b"new")
            assert 0.9 < sum(pauses) < 1.1, "the reader of an existing file gets a second"
            pauses.clear()
            with pytest.raises(error):
                rig.share.write("f/b", b"new")
        assert 3 <= len(pauses) <= 12
        assert sum(pauses) < 0.2
        assert rig.share.read("f/a", 99) == b"old content"
        assert rig.share.list_names("f", 9) == ["a"]

    @pytest.mark.windows
    def test_file_is_replaced_once_a_slow_reader_closes_it(
        self, rig: FolderRig, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        waits_s: list[float] = []
        with (rig.root / "f" / "a").open("rb") as reader:

            def sleep(seconds: float) -> None:
                waits_s.append(seconds)
                if sum(waits_s) > 0.5:
                    reader.close()

            monkeypatch.setattr("soma_registry.folder.sleep", sleep)
            FolderShare(str(rig.root), "core", lambda: "1f").write("f/a", b"new")
            assert reader.closed
        assert rig.share.read("f/a", 9) == b"new"

    def test_write_onto_folder_raises_special_file_error(
        self, rig: FolderRig, pauses: list[float], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """SHARE-11: Windows reports this case as access denied."""
        rig.share.make_folder("f/folder")
        monkeypatch.setattr(os, "replace", self.fail_as_in_use(5, float("inf"), os.replace))
        with pytest.raises(SpecialFileError):
            rig.share.write("f/folder", b"x")

    def test_read_retries_when_file_changes_between_lstat_and_open(
        self, rig: FolderRig, pauses: list[float], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """SHARE-2: when accessing by path, the opened file must be the one that was checked."""
        other = os.stat(rig.target)
        real_lstat = os.lstat
        lstat_calls = itertools.count()

        def lstat(path: Any, **kwargs: Any) -> os.stat_result:
            is_first = str(path).endswith("f/a") and next(lstat_calls) == 0
            return other if is_first else real_lstat(path, **kwargs)

        monkeypatch.setattr(os, "lstat", lstat)
        assert rig.share.read("f/a", 99) == b"old content"
        lstat_calls = itertools.count()
        assert rig.share.read_many(["f/a"], 99) == [b"old content"]


@pytest.mark.parametrize("many", [False, True])
@pytest.mark.parametrize("failures", [1, 9])
def test_stale_nfs_handle_is_retried_a_few_times(
    rig: FolderRig, monkeypatch: pytest.MonkeyPatch, many: bool, failures: int
) -> None:
    """SHARE-15: NFS returns ESTALE after a file was replaced."""
    real_read = os.read
    attempts = itertools.count(1)

    def read(fd: int, count: int) -> bytes:
        if next(attempts) <= failures:
            raise OSError(errno.ESTALE, os.strerror(errno.ESTALE))
        return real_read(fd, count)

    monkeypatch.setattr(os, "read", read)
    if many:
        [answer] = rig.share.read_many(["f/a"], 99)
    elif failures == 1:
        answer = rig.share.read("f/a", 99)
    else:
        with pytest.raises(ShareUnavailableError):
            rig.share.read("f/a", 99)
        return
    if failures == 1:
        assert answer == b"old content"
    else:
        assert isinstance(answer, ShareUnavailableError)
    assert next(attempts) <= 4
