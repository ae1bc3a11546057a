"""A manifest has no credentials, and another peer's cannot inject anything into git's files."""

from __future__ import annotations

import json

import pytest

from peer.git.clone.capture import remove_credentials
from peer.git.clone.manifest import parse_manifest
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
    """REPO-10."""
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
