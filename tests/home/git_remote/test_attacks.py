"""Hostile pushers, hostile locations and unusual git settings."""

from __future__ import annotations

import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from peer.home.clock import SystemClock
from peer.home.git_remote import repository
from peer.home.git_remote.access import check_move_destination, require_private
from peer.home.git_remote.mirror import RemoteMirror
from peer.home.git_remote.refs import create_ref, restore_ref
from peer.home.local_peer import open_peer
from peer.home.storage.paths import Identity, select_identity
from soma_protocol.errors import UsageError
from soma_registry.git import objects
from soma_registry.git.remote import GitError, InvalidRefError, PushRefusedError
from soma_registry.git.share import MAX_INLINE_ATTACHMENT_BYTES, GitShare
from soma_registry.git.url import DEFAULT_REF, parse_git_location
from tests.support import homes
from tests.support.git_team import INIT_OPTIONS, make_machine
from tests.support.links import invite_bridge

LARGE_CONTENT = os.urandom(2 * MAX_INLINE_ATTACHMENT_BYTES)


@pytest.fixture
def url(tmp_path: Path, https_server) -> str:
    url: str = https_server.create_repository()
    create_ref(RemoteMirror(url, tmp_path / "a"))
    return url


def open_share(url: str, home: Path) -> GitShare:
    return GitShare(RemoteMirror(url, home), SystemClock())


def push_tree(
    mirror: RemoteMirror, new_objects: dict[str, bytes], entries: dict[bytes, str]
) -> None:
    """Replace the root by unchecked entries, which map `MODE NAME` to an object's id."""
    content = b"".join(key + b"\0" + bytes.fromhex(value) for key, value in entries.items())
    tree = objects.add_object(new_objects, "tree", content)
    tip = mirror.fetch()
    mirror.push(objects.add_commit(new_objects, tree, tip, 0, ""), tip, new_objects)


@pytest.mark.integration
@pytest.mark.parametrize("entry", [b"40755 x", b"644 y 40000 .git"])
def test_unusual_mode_cannot_make_a_peer_push_a_malformed_tree(tmp_path, url, entry) -> None:
    new_objects: dict[str, bytes] = {}
    entries = {
        b"100644 x.y": objects.add_object(new_objects, "blob", b""),
        entry: objects.add_tree(new_objects, {}),
    }
    push_tree(RemoteMirror(url, tmp_path / "attacker"), new_objects, entries)
    restore_ref(
        RemoteMirror(url, tmp_path / "a")
    )  # Some versions of git refuse to fetch such a mode.
    open_share(url, tmp_path / "a").write("honest", b"x")
    assert open_share(url, tmp_path / "b").read("honest", 9) == b"x"


@pytest.mark.integration
def test_text_in_a_malformed_object_cannot_prevent_the_repair(tmp_path, url) -> None:
    modules = b'[submodule "x"]\npath = x\nurl = -rate limit\n'
    open_share(url, tmp_path / "attacker").write(".gitmodules", modules)
    assert restore_ref(RemoteMirror(url, tmp_path / "a"))
    assert open_share(url, tmp_path / "b").list_names("", 9) == []


@pytest.mark.integration
def test_tree_that_repeats_a_folder_is_limited_and_repaired(tmp_path, url, monkeypatch) -> None:
    monkeypatch.setattr(objects, "MAX_TREE_ENTRIES", 50)
    new_objects: dict[str, bytes] = {}
    folder = objects.add_tree(new_objects, {str(number): {} for number in range(10)})
    entries = {b"40000 %d" % number: folder for number in range(10)}
    push_tree(RemoteMirror(url, tmp_path / "attacker"), new_objects, entries)
    share = open_share(url, tmp_path / "a")
    with pytest.raises(InvalidRefError), share.batching.snapshot():
        _ = [share.list_names(str(number), 1) for number in range(10)]
    assert restore_ref(RemoteMirror(url, tmp_path / "a"))


@pytest.mark.integration
def test_ref_that_shadows_the_shared_one_is_not_an_outage(tmp_path, url, https_server) -> None:
    https_server.run_git("update-ref", f"refs/tags/{DEFAULT_REF}", DEFAULT_REF)
    with pytest.raises(PushRefusedError):
        open_share(url, tmp_path / "a").write("file", b"x")
    with pytest.raises(PushRefusedError):
        restore_ref(RemoteMirror(url, tmp_path / "a"))


@pytest.mark.integration
def test_public_url_is_refused_even_if_the_user_rewrites_it_to_ssh(url, https_server) -> None:
    """GIT-4."""
    setting = "url.ssh://127.0.0.1/srv/team.git.insteadOf"
    https_server.run_git("config", f"--file={https_server.config_file}", setting, url)
    https_server.allow_anonymous_read = True
    with pytest.raises(UsageError):
        require_private(parse_git_location(url))
    https_server.is_rate_limited = True
    with pytest.raises(GitError):
        require_private(parse_git_location(url))


def test_password_with_a_hash_sign_is_not_repeated() -> None:
    """GIT-1."""
    with pytest.raises(UsageError) as caught:
        parse_git_location("https://me:secret#1@host/x")
    assert "secret" not in str(caught.value)


@pytest.mark.integration
def test_history_is_not_truncated_while_an_attachment_remains(tmp_path, https_server) -> None:
    """GIT-8."""
    url = https_server.create_repository() + "#refs/heads/team"
    create_ref(RemoteMirror(url, tmp_path / "a"))
    https_server.run_git("config", "receive.denyDeletes", "true")
    share = open_share(url, tmp_path / "a")
    share.write_chunks("large", [LARGE_CONTENT])
    share.remove("large")
    assert not share.batching.truncate_history()
    https_server.run_git("config", "receive.denyDeletes", "false")
    assert share.batching.truncate_history()
    assert len(https_server.run_git("for-each-ref").splitlines()) == 1


@pytest.mark.integration
@pytest.mark.posix
@pytest.mark.parametrize("name", ["drive/link", "a@[b]/team", "%ff", "%00"])
def test_move_is_refused_if_git_could_use_another_directory(tmp_path: Path, name: str) -> None:
    """GIT-5."""
    for plain in ("plain", "a@[b]/team", "\ufffd"):
        subprocess.run(["git", "init", "-q", "--bare", tmp_path / plain], check=True)
    drive = tmp_path / "drive"
    drive.mkdir()
    (drive / "link").symlink_to(tmp_path / "plain")
    identity = Identity(name="kay", cluster="lab", network="", share=str(drive), key="")
    with pytest.raises(UsageError):
        check_move_destination(f"{tmp_path.as_uri()}/{name}", identity, None)


@pytest.mark.integration
@pytest.mark.parametrize("name", ["NETWORK.json", "orders", "peers"])
def test_repair_restores_a_replaced_top_level_entry(tmp_path, url, name: str) -> None:
    kay = make_machine(tmp_path / "kay")
    kay("init", url, *INIT_OPTIONS)
    attacker = open_share(url, tmp_path / "attacker")
    attacker.remove(name)
    attacker.write(name, b"{}")
    assert kay("member", "repair", "--remote", "--json").json["remote_restored"]
    kay("tick")


@pytest.mark.integration
def test_repair_replaces_another_network_only_after_its_deletion(
    tmp_path, url, https_server
) -> None:
    kay = make_machine(tmp_path / "kay")
    kay("init", url, *INIT_OPTIONS)
    https_server.run_git("update-ref", "-d", DEFAULT_REF)
    make_machine(tmp_path / "other")("init", url, *INIT_OPTIONS)
    kay("member", "repair", "--remote", code=5)
    https_server.run_git("update-ref", "-d", DEFAULT_REF)
    kay("member", "repair", "--remote")
    kay("tick")


@pytest.mark.integration
def test_link_reports_a_failed_login(team, tmp_path: Path, https_server) -> None:
    plant = str(tmp_path / "plant")
    team.kay("init", plant, "--cluster", "plant", *INIT_OPTIONS)
    bridge = make_machine(tmp_path / "bridge")
    joined = bridge("join", plant, "--name", "bridge", "--json").json
    team.kay(
        "member", "admit", "bridge", "--fingerprint", joined["fingerprint"], "--network", plant
    )
    codes = [
        *invite_bridge(team.kay, "plant", "--network", team.url),
        *invite_bridge(team.kay, "team-kay", "--network", plant),
    ]
    bridge("network", "link", "add", team.url, *codes)
    https_server.credentials_file.unlink()
    bridge("tick", "--as", "plant", code=5)


@pytest.mark.integration
def test_message_is_not_shown_as_delivered_before_its_push(team, https_server) -> None:
    """A sender that is killed at this point cannot correct the state."""
    write_times = []

    def record_write_times(port: int) -> None:
        peer = open_peer(*select_identity(str(team.kay.home), "peers", "kay", None))
        with closing(peer.home):
            (message,) = homes.list_unacknowledged(peer)
            write_times.append(message.delivered_at)

    https_server.on_push = record_write_times
    team.kay("send", "scout", "hello")
    assert write_times == [None]
    assert team.kay("message", "trace", "--json").json[0]["state"] == "delivered"


@pytest.mark.integration
def test_host_cannot_evade_the_fetch_limit_with_the_dumb_protocol(
    tmp_path, url, https_server
) -> None:
    """GIT-2."""
    open_share(url, tmp_path / "attacker").write("junk", LARGE_CONTENT)
    https_server.run_git("update-server-info")
    https_server.is_dumb = True
    with pytest.raises(GitError):
        RemoteMirror(url, tmp_path / "b").fetch()
    assert not list(tmp_path.glob("b/mirror/objects/??/*"))


@pytest.mark.integration
@pytest.mark.parametrize("place", ["history", "top", "peers"])
def test_repair_removes_junk_that_blocks_only_newcomers(tmp_path, url, monkeypatch, place) -> None:
    """GIT-2: each fetch of a member stays below the limit."""
    monkeypatch.setattr(repository, "MAX_FETCH_BYTES", 100_000)
    member = open_share(url, tmp_path / "a")
    with member.batching.batch():
        for folder in ("charter", "peers"):
            member.make_folder(folder)
        member.write("charter/honest", b"x")
    for number in range(3):
        path = {"history": "peers/x", "top": f"x{number}", "peers": f"peers/x{number}"}[place]
        member.write(path, os.urandom(40_000))
    with pytest.raises(InvalidRefError):
        RemoteMirror(url, tmp_path / "b").fetch()
    assert restore_ref(RemoteMirror(url, tmp_path / "a"))
    newcomer = open_share(url, tmp_path / "c")
    assert newcomer.read("charter/honest", 9) == b"x"
    assert ("peers" in newcomer.list_names("", 9)) == (place != "peers")


@pytest.mark.integration
@pytest.mark.posix
@pytest.mark.parametrize(("danger", "suffix"), [("hook", ".git"), ("hook", ""), ("setting", "")])
def test_local_repository_cannot_run_a_command_that_is_added_later(
    tmp_path: Path, danger: str, suffix: str
) -> None:
    """GIT-5."""
    path = tmp_path / "team.git"
    for directory in (path, tmp_path / "other"):
        subprocess.run(["git", "init", "-q", "--bare", "--shared", directory], check=True)
    url = path.with_suffix(suffix).as_uri()
    create_ref(RemoteMirror(url, tmp_path / "a"))
    script = path / "hooks" / ("pre-receive" if danger == "hook" else "other")
    script.write_text(f"#!/bin/sh\ntouch '{tmp_path}/ran'\n")
    script.chmod(0o755)
    if danger == "hook":
        open_share(url, tmp_path / "a").write("file", b"x")
    else:
        (path / "objects/info/alternates").write_text(f"{tmp_path}/other/objects")
        with (path / "config").open("a") as config:
            config.write(f"[core]\nalternateRefsCommand = {script}\n")
        with pytest.raises(GitError):
            open_share(url, tmp_path / "a").write("file", b"x")
    assert not (tmp_path / "ran").exists()
