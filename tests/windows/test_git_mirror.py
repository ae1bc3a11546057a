"""A mirror's files can be deleted only after its git processes have ended."""

from __future__ import annotations

import gc
from pathlib import Path

import pytest

from peer.home.clock import SystemClock
from peer.home.git_remote.mirror import open_mirror
from soma_registry.git.share import GitShare
from tests.contract.git_rig import GitRig

pytestmark = pytest.mark.integration


@pytest.mark.windows
def test_temporary_mirror_is_deleted_after_it_has_been_read(tmp_path: Path) -> None:
    rig = GitRig(tmp_path)
    rig.share.write("a", b"content")
    mirror = open_mirror(rig.root.as_uri(), None)
    folder = mirror.repository.path.parent
    GitShare(mirror, SystemClock()).read("a", 9)
    del mirror
    open_mirror.cache_clear()
    gc.collect()
    assert not folder.exists()
