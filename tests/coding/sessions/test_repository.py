"""Tests for finding the repository of a directory."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.home.repository import (
    Repository,
    find_repository,
    find_root_commit,
    identify_repository,
    normalize_url,
    to_wire_name,
)
from soma_protocol import limits, names
from tests.support.agents.sessions import make_repository
from tests.support.repositories import run_git


@pytest.mark.parametrize(
    ("origin", "name"),
    [
        ("git@example.org:acme/Shop.git", "Shop"),
        ("example.org:shop", "shop"),
        ("https://user:secret@example.org/acme/shop.git/", "shop"),
        ("https://example.org/shop?token=secret/more", "shop"),
        ("https://user:secret@example.org", "example.org"),
        ("/srv/shop/.git", "shop"),
        ("/srv/shop/.", "shop"),
        ('"C:\\\\repos\\\\my shop"', "my-shop"),
        ("", "checkout"),
    ],
)
def test_repository_is_named_after_its_origin_without_credentials(
    tmp_path: Path, origin: str, name: str
) -> None:
    root = make_repository(tmp_path / "checkout", origin)
    (root / "src").mkdir()
    repository = find_repository(str(root / "src"))
    assert repository == Repository(name, str(root), "main", normalize_url(origin))


@pytest.mark.parametrize(
    "origin",
    [
        "git@example.org:Acme/Shop.git",
        "example.org:/acme/shop",
        "ssh://git@example.org:2222/acme/shop.git/",
        "https://user:se/c@ret@Example.org/acme/shop",
        "https://example.org/acme/shop.git?token=secret",
        "persistent::https://example.org/acme/shop",
        ' "git://example.org/acme/shop" # the old server',
    ],
)
def test_all_urls_of_a_repository_give_one_identifier(tmp_path: Path, origin: str) -> None:
    """SCOPE-1."""
    root = make_repository(tmp_path / "checkout", origin)
    assert identify_repository(str(root)) == "example.org/acme/shop"


@pytest.mark.integration
@pytest.mark.parametrize(
    "origin",
    [
        "/home/ann/shop",
        "../a:b/shop",
        "file:///home/ann/shop",
        "file://host/home/ann/shop",
        "C:/Users/ann/shop",
        "localhost:/home/ann/shop",
        "https://user:1234/secret?@example.org/shop",
        "ext::ssh -i secret example.org %S shop",
    ],
)
def test_local_or_ambiguous_origin_is_replaced_by_the_first_commit(
    tmp_path: Path, origin: str
) -> None:
    """SCOPE-1."""
    run_git(tmp_path, "init", "-q")
    run_git(tmp_path, "remote", "add", "origin", origin)
    assert identify_repository(str(tmp_path)) is None
    run_git(tmp_path, "commit", "-q", "--allow-empty", "-m", "first")
    assert identify_repository(str(tmp_path)) == run_git(tmp_path, "rev-parse", "HEAD")


@pytest.mark.integration
def test_linked_worktree_has_the_name_of_the_main_one_and_its_own_branch(tmp_path: Path) -> None:
    main = tmp_path / "shop"
    run_git(tmp_path, "init", "-q", "shop")
    assert find_root_commit(str(main)) == ""
    run_git(main, "commit", "-q", "--allow-empty", "-m", "first")
    first_commit = run_git(main, "rev-parse", "HEAD")
    run_git(main, "commit", "-q", "--allow-empty", "-m", "second")
    run_git(main, "remote", "add", "upstream", "https://example.org/other")
    run_git(main, "worktree", "add", "-q", "-b", "fix/tax", "../second")
    run_git(tmp_path, "clone", "-q", "--depth=1", main.as_uri(), "shallow")
    second = str(tmp_path / "second")
    assert find_repository(second) == Repository("shop", second, "fix/tax")
    assert find_root_commit(second) == first_commit
    assert find_root_commit(str(tmp_path / "shallow")) == ""


@pytest.mark.integration
def test_repository_that_an_agent_wrote_runs_no_command(tmp_path: Path) -> None:
    """SESS-24: a hook inspects the repository, outside the agent's sandbox."""
    root = tmp_path / "planted"
    marker = tmp_path / "marker"
    run_git(tmp_path, "init", "-q", "planted")
    run_git(root, "config", "remote.origin.url", str(root))
    run_git(root, "config", "remote.origin.promisor", "true")
    run_git(root, "config", "remote.origin.uploadpack", f"touch '{marker}'; false")
    (root / ".git" / "HEAD").write_text("1" * 40)  # A partial clone fetches a missing commit.
    assert find_root_commit(str(root)) == ""
    assert not marker.exists()


def test_directory_with_a_broken_git_link_is_no_repository(tmp_path: Path) -> None:
    (tmp_path / ".git").write_bytes(b"gitdir: \0\xff/missing")
    assert find_repository(str(tmp_path)) is None


@pytest.mark.costly
@given(st.text(max_size=200))
def test_any_directory_name_becomes_a_valid_wire_name(text: str) -> None:
    name = to_wire_name(text)
    assert len(name) <= limits.session_chars_max
    assert re.fullmatch(names.repository_pattern, name)
    assert re.fullmatch(names.session_pattern, name.lower())


def test_names_in_other_scripts_stay_distinct() -> None:
    assert to_wire_name("商店") != to_wire_name("仓库")
