"""A manifest has no credentials, and another peer's cannot inject anything into git's files."""

from __future__ import annotations

import hashlib
import json
import random
from pathlib import Path

import pytest

from peer.coding.tasks.git.bundles import build_bundle
from peer.coding.tasks.git.clone.capture import remove_credentials
from peer.coding.tasks.git.clone.manifest import (
    CloneManifest,
    RepositoryManifest,
    parse_manifest,
    store_manifest,
)
from peer.coding.tasks.git.mirror import TaskMirror
from soma_protocol.errors import SomaError

_HASH = "a" * 40


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("https://me:p@ss@example.org:8443/a.git?token=1", "https://example.org:8443/a.git"),
        ("https://token@example.org/a", "https://example.org/a"),
        ("https://me:pa/ss@example.org/a", ""),
        ("https://me:12?34@example.org/a", "https://example.org/a"),
        ("git@example.org:team/a.git", "git@example.org:team/a.git"),
        ("ssh://me:pass@example.org/a", "ssh://example.org/a"),
        ("file:///srv/a", ""),
        ("projects/a", ""),
        ("C:/projects/a", ""),
        ("ext::sh", ""),
    ],
)
def test_url_loses_its_credentials_or_is_dropped(url: str, expected: str) -> None:
    """REPO-9."""
    assert remove_credentials(url) == expected


@pytest.mark.parametrize(
    "fields",
    [
        {"commit": "--all"},
        {"origin": "ext::sh -c id"},
        {"origin": "-oProxyCommand:x"},
        {"branches": {f"refs/replace/{_HASH}": _HASH}},
        {"branches": {"refs/heads/a\nb": _HASH}},
        {"default_branch": "refs/heads/../../x"},
        {"packs": ["../../x"]},
        {"packs": [_HASH] * 33},
        {"tags": "HEAD:file"},
        {"lfs": []},
        {"shallow": 1},
        {"unknown": 1},
    ],
)
def test_manifest_with_an_unsafe_value_is_refused(fields: dict[str, object]) -> None:
    """XFER-10."""
    assert parse_manifest(json.dumps({"": {"commit": _HASH}}).encode()).top.commit == _HASH
    with pytest.raises(SomaError):
        parse_manifest(json.dumps({"": {"commit": _HASH} | fields}).encode())


@pytest.mark.integration
@pytest.mark.parametrize("max_separate", [1, 100])
def test_large_blob_is_not_sent_again_with_new_blobs_of_a_similar_hash(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, max_separate: int
) -> None:
    monkeypatch.setattr("peer.coding.tasks.git.clone.manifest._MAX_SEPARATE_BLOBS", max_separate)
    mirror = TaskMirror(str(tmp_path), "shop")
    mirror.create("sha1")

    def hash_prefix(data: bytes) -> str:
        return hashlib.sha1(b"blob %d\0%b" % (len(data), data)).hexdigest()[:2]

    def store(*contents: bytes) -> str:
        blobs = [mirror.git.run("hash-object", "-w", "--stdin", stdin=data) for data in contents]
        entry = RepositoryManifest(_HASH, packs=tuple(blobs))
        commit = store_manifest(mirror, CloneManifest({"": entry}))
        assert set(blobs) <= set(mirror.git.run("rev-list", "--objects", commit).split())
        return commit

    large = random.Random(0).randbytes(100_000)
    prefix = hash_prefix(large)
    similar = [data for size in range(1_000) if hash_prefix(data := bytes(size)) == prefix]
    assert len(similar) > 1
    bundle = build_bundle(mirror.git, [store(large, *similar)], [store(large)])
    assert len(bundle.pack) < len(large) / 10
