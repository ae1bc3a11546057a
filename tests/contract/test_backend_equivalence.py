"""Stateful tests: all backends give the same results and errors for any operation sequence.

The memory backend is simple enough to serve as the reference. The folder backend (by descriptor and
by path) and the NATS backend must agree with it. Rule ids: SHARE-1 to SHARE-15, defined in
`soma_registry.interface`.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from peer.platform.deletion import delete_tree
from soma_protocol.errors import ShareError, ShareUnavailableError
from soma_registry.interface import Share, content_digest
from soma_registry.platform import SUPPORTS_DIR_FD
from tests.contract.git_rig import GitRig
from tests.contract.rigs import DriveRig, FolderRig, MemoryRig, Rig, make_nats_rig
from tests.support.strategies import scaled_examples

# With few names, the same path becomes a file, a folder and a link in turn.
names = st.sampled_from(["a", "b", "B.json"])
odd_names = st.sampled_from(["", ".", "..", ".hidden", "nul", "a b"])
paths = st.lists(names, min_size=1, max_size=3).map("/".join)
any_paths = paths | st.lists(names | odd_names, max_size=3).map("/".join)
contents = st.binary(max_size=6)
limits = st.integers(0, 6)


class Agreement(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.home = Path(tempfile.mkdtemp())
        self.rigs: list[Rig] = [MemoryRig()]

    @initialize(by_descriptor=st.booleans())
    def start(self, by_descriptor: bool) -> None:
        self.rigs.append(FolderRig(self.home, by_descriptor and SUPPORTS_DIR_FD))

    def teardown(self) -> None:
        if isinstance(rig := self.rigs[-1], GitRig):
            rig.mirror.close_readers()
        delete_tree(str(self.home))

    def assert_same(self, operate: Callable[[Share], object]) -> None:
        expected, actual = [_result_or_error_type(operate, rig.share) for rig in self.rigs]
        assert expected == actual

    @rule(path=any_paths, bytes_max=limits)
    def read(self, path: str, bytes_max: int) -> None:
        self.assert_same(lambda share: share.read(path, bytes_max))

    @rule(requests=st.lists(st.tuples(paths, contents | st.none()), max_size=4), bytes_max=limits)
    def read_many(self, requests: list[tuple[str, bytes | None]], bytes_max: int) -> None:
        known = [None if content is None else content_digest(content) for _, content in requests]

        def operate(share: Share) -> list[object]:
            answers = share.read_many([path for path, _ in requests], bytes_max, known)
            return [
                _classify_error(answer) if isinstance(answer, ShareError) else answer
                for answer in answers
            ]

        self.assert_same(operate)

    @rule(folder=any_paths | st.just(""), names_max=limits)
    def list_folder(self, folder: str, names_max: int) -> None:
        self.assert_same(lambda share: share.list_entries(folder, names_max))
        self.assert_same(lambda share: share.list_names(folder, names_max))
        rank = {True: None, False: 0}  # Omit some names and rank all others equally.
        self.assert_same(
            lambda share: share.list_names(folder, names_max, lambda name: rank["b" in name])
        )
        self.assert_same(
            lambda share: share.list_entries(folder, names_max, lambda name: name[::-1])
        )

    @rule(path=any_paths, data=contents)
    def write(self, path: str, data: bytes) -> None:
        self.assert_same(lambda share: share.write(path, data))

    @rule(path=any_paths, parts=st.lists(contents, max_size=3))
    def write_chunks(self, path: str, parts: list[bytes]) -> None:
        self.assert_same(lambda share: share.write_chunks(path, iter(parts)))

    @rule(path=any_paths, offset=limits, bytes_max=limits)
    def read_range(self, path: str, offset: int, bytes_max: int) -> None:
        self.assert_same(lambda share: share.read_range(path, offset, bytes_max))

    @rule(path=any_paths)
    def remove(self, path: str) -> None:
        self.assert_same(lambda share: share.remove(path))

    @rule(folder=any_paths | st.just(""), removed_names=st.lists(names | odd_names, max_size=3))
    def remove_many(self, folder: str, removed_names: list[str]) -> None:
        self.assert_same(lambda share: share.remove_many(folder, removed_names))

    @rule(path=any_paths, shared=st.booleans())
    def make_folder(self, path: str, shared: bool) -> None:
        self.assert_same(lambda share: share.make_folder(path, shared))

    @precondition(lambda self: os.name == "posix" or not isinstance(self.rigs[-1], FolderRig))
    @rule(path=paths)
    def put_special(self, path: str) -> None:
        """Plant a special file as an attacker would, if the path allows it."""
        folder, _, name = path.rpartition("/")
        entries = _result_or_error_type(
            lambda share: share.list_entries(folder, 99), self.rigs[0].share
        )
        if isinstance(entries, list) and not self.is_folder(path):
            for rig in self.rigs:
                rig.put_special(path)
            assert (name, None) in self.rigs[0].share.list_entries(folder, 99)

    @rule(gone=st.booleans())
    def remove_or_restore_root(self, gone: bool) -> None:
        for rig in self.rigs:
            rig.set_gone(gone)

    def is_folder(self, path: str) -> bool:
        return isinstance(
            _result_or_error_type(lambda share: share.list_names(path, 1), self.rigs[0].share), list
        )


def _result_or_error_type(operate: Callable[[Share], object], share: Share) -> object:
    try:
        return operate(share)
    except (ShareError, ValueError) as error:
        return _classify_error(error)


def _classify_error(error: Exception) -> type[Exception]:
    # A backend may give the cause of an outage as a subclass.
    return ShareUnavailableError if isinstance(error, ShareUnavailableError) else type(error)


class AgreementOnNats(Agreement):
    @initialize()
    def start(self) -> None:
        self.rigs.append(make_nats_rig())


class AgreementOnGit(Agreement):
    @initialize()
    def start(self) -> None:
        self.rigs.append(GitRig(self.home))


class AgreementInSnapshot(Agreement):
    """A network drive shows a process its own changes, whatever it has read ahead of them."""

    @initialize()
    def start(self) -> None:
        self.rigs.append(rig := DriveRig(self.home))
        self.drive = rig.drive
        self.snapshot = ExitStack()
        self.snapshot.enter_context(self.drive.snapshot())

    def renew_snapshot(self) -> None:
        self.snapshot.close()
        self.snapshot.enter_context(self.drive.snapshot())

    @rule(keys=st.lists(paths | paths.map("{}/".format), max_size=4))
    def prefetch(self, keys: list[str]) -> None:
        self.drive.prefetch(keys)

    @precondition(lambda self: os.name == "posix")
    @rule(path=paths)
    def put_special(self, path: str) -> None:
        super().put_special(path)
        self.renew_snapshot()

    @rule(gone=st.booleans())
    def remove_or_restore_root(self, gone: bool) -> None:
        super().remove_or_restore_root(gone)
        self.renew_snapshot()


TestAgreementInSnapshot = AgreementInSnapshot.TestCase
TestAgreementInSnapshot.settings = settings(stateful_step_count=40)
TestAgreementOnGit = pytest.mark.integration(AgreementOnGit.TestCase)
# Starting git is many times slower on Windows.
TestAgreementOnGit.settings = settings(
    stateful_step_count=40, max_examples=scaled_examples(15) if os.name == "posix" else 3
)
TestAgreementOnNats = pytest.mark.integration(AgreementOnNats.TestCase)
TestAgreementOnNats.settings = settings(stateful_step_count=40, max_examples=scaled_examples(15))
TestAgreement = Agreement.TestCase
TestAgreement.settings = settings(stateful_step_count=40)
