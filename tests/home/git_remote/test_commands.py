"""The commands on a git remote: setting up, failures, request counts, erasure and repair."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from peer.home.git_remote.access import check_move_destination
from peer.home.storage.paths import Identity
from soma_protocol.errors import UsageError
from soma_registry.git.url import DEFAULT_REF
from tests.support.git_team import INIT_OPTIONS, GitTeam, list_texts, make_machine
from tests.support.peer_cli import PeerCli
from tests.support.servers.git_servers import HttpsGitServer, SshGitServer

pytestmark = pytest.mark.integration

LIST_OBJECTS = ("rev-list", "--objects", "--all")
INSIGHT = "Harbour cranes stop at wind force seven."


def get_doctor_level(machine: PeerCli, check: str) -> str:
    findings = machine.run(["doctor", "--json"]).json["checks"]
    return str(
        next(finding["severity"] for finding in findings if finding["check"].endswith(check))
    )


def test_printed_invitation_joins_over_ssh(tmp_path: Path, ssh_server: SshGitServer) -> None:
    ssh_server.create_repository()
    kay = make_machine(tmp_path / "kay")
    scout = make_machine(tmp_path / "scout")
    created = kay("init", f"githost:{ssh_server.get_path()}", *INIT_OPTIONS, "--json").json
    assert created["cluster"] == "team-kay"
    scout(
        "join",
        *shlex.split(kay("member", "invite", "scout", "--json").json["command"])[2:],
        "--every",
        "never",
    )
    assert kay("send", "scout", "hello", "--json").json["state"] == "delivered"
    assert list_texts(scout) == ["hello"]
    # The login is in GIT_SSH_COMMAND, which the home has recorded for its job.
    assert get_doctor_level(scout, "git login") == "ok"
    ssh_server.authorized_keys.unlink()
    scout("tick", code=5)


def test_public_repository_is_refused(team: GitTeam, https_server, tmp_path: Path) -> None:
    """GIT-4."""
    assert get_doctor_level(team.scout, "git privacy") == "ok"
    https_server.allow_anonymous_read = True
    public_url = https_server.create_repository("public")
    newcomer = make_machine(tmp_path / "newcomer")
    https_server.reset_traffic()
    newcomer("init", public_url, *INIT_OPTIONS, code=2)
    newcomer("join", team.url, "--name", "newcomer", code=2)
    team.kay("network", "move", public_url, code=2)
    assert https_server.traffic.attempted_pushes == 0
    assert get_doctor_level(team.scout, "git privacy") == "critical"


def test_init_leaves_an_existing_branch_alone(tmp_path: Path, https_server) -> None:
    url = https_server.create_repository()
    empty_tree = https_server.run_git("hash-object", "-w", "-t", "tree", os.devnull).decode()
    author = ("-c", "user.name=kay", "-c", "user.email=kay@example.org")
    commit = https_server.run_git(*author, "commit-tree", "-m", "Begin", empty_tree.strip())
    https_server.run_git("update-ref", "refs/heads/main", commit.decode().strip())
    PeerCli(tmp_path)("init", f"{url}#refs/heads/main", *INIT_OPTIONS, code=2)
    assert https_server.run_git("rev-parse", "main") == commit


def test_tick_makes_one_fetch_and_pushes_only_when_necessary(team: GitTeam, https_server) -> None:
    """GIT-9."""

    def count_requests_of_tick() -> tuple[int, int]:
        https_server.reset_traffic()
        team.scout("tick")
        return https_server.traffic.fetches, https_server.traffic.attempted_pushes

    for number in range(3):
        team.kay("send", "scout", f"message {number}")
    assert count_requests_of_tick() == (1, 1)
    assert count_requests_of_tick() == (1, 0)
    team.scout("config", "set", "schedule.cron", "0 0 * * 0")
    assert count_requests_of_tick() == (1, 1)
    team.kay("halt")
    assert count_requests_of_tick() == (1, 1)


def test_failures_queue_messages_with_a_reason_and_lose_none(team: GitTeam, https_server) -> None:
    errors = set()

    def send_in_vain(text: str) -> None:
        sent = team.kay("send", "scout", text, "--json").json
        assert sent["state"] == "queued"
        errors.add(sent["error"].partition(" (")[0])
        assert team.kay("status", "--json").json["outage_error"]
        team.kay("tick", code=5)
        assert {message["state"] for message in team.kay("message", "trace", "--json").json} == {
            "queued"
        }

    for switch in ("refuse_pushes", "is_down"):
        setattr(https_server, switch, True)
        send_in_vain(switch)
        setattr(https_server, switch, False)
    hidden = https_server.credentials_file.rename(https_server.directory / "hidden")
    send_in_vain("no_login")
    hidden.rename(https_server.credentials_file)
    assert len(errors) == 3
    team.kay("tick")
    assert list_texts(team.scout) == ["is_down", "no_login", "refuse_pushes"]


def test_rewind_loses_no_message_and_lifts_no_halt(team: GitTeam, https_server) -> None:
    """GIT-10."""
    earlier = https_server.run_git("rev-parse", DEFAULT_REF).decode().strip()
    team.kay("halt", "scout")
    assert team.kay("status", "--json").json["peers"] == {"halted": 1}
    assert team.scout("status", "--json").json["halts"]  # It has not ticked yet.
    team.scout("tick")
    team.kay("send", "scout", "unread")
    https_server.run_git("update-ref", DEFAULT_REF, earlier)
    team.tick()
    team.scout("send", "kay", "still halted", code=6)
    assert list_texts(team.scout) == ["unread"]
    assert https_server.run_git("ls-tree", f"{DEFAULT_REF}:orders")
    team.kay("resume", "scout")
    assert not team.scout("status", "--json").json["halts"]


@pytest.mark.parametrize("has_mirror", [True, False])
def test_repair_restores_a_deleted_ref(team: GitTeam, https_server, has_mirror: bool) -> None:
    """GIT-10."""
    team.kay("send", "scout", "unread")
    https_server.run_git("update-ref", "-d", DEFAULT_REF)
    team.kay("tick", code=5)
    assert not https_server.run_git("for-each-ref")
    if not has_mirror:
        shutil.rmtree(team.scout.home / "git")
    assert team.scout("member", "repair", "--json").json["remote_restored"]
    assert not team.kay("member", "repair", "--remote", "--json").json["remote_restored"]
    team.tick()
    assert list_texts(team.scout) == ["unread"]


def find_newest_feed_page(server, author: str) -> bytes:
    """Return the git object id of the page that an author has just published."""
    lines = server.run_git(*LIST_OBJECTS).splitlines()
    pages = [line.split() for line in lines if f"{author}/outbox/feed/".encode() in line]
    object_id: bytes = max(
        (page for page in pages if page[1].endswith(b".page")), key=lambda page: page[1]
    )[0]
    return object_id


def test_queued_erasure_leaves_the_history_and_the_mirrors(team: GitTeam, https_server) -> None:
    """GIT-8."""
    (mirror,) = team.kay.home.glob("git/*/mirror")

    def find_copies() -> list[bool]:
        command = ["git", f"--git-dir={mirror}", "cat-file", "--batch-all-objects", "--batch-check"]
        stores = (https_server.run_git(*LIST_OBJECTS), subprocess.check_output(command))
        return [page in listing for listing in stores]

    (item_id,) = team.scout("knowledge", "add", INSIGHT, "--json").json["ids"]
    page = find_newest_feed_page(https_server, "scout")
    team.kay("tick")
    https_server.is_down = True
    assert team.scout("message", "erase", item_id, "--json").json["share"] == "queued"
    https_server.is_down = False
    assert find_copies() == [True, True]
    team.tick()
    assert find_copies() == [False, False]


def test_erase_reports_history_that_the_host_keeps(tmp_path: Path, https_server) -> None:
    """GIT-8."""
    kay = PeerCli(tmp_path)
    kay("init", f"{https_server.create_repository()}#refs/heads/team", *INIT_OPTIONS)
    https_server.run_git("config", "receive.denyNonFastForwards", "true")
    (item_id,) = kay("knowledge", "add", INSIGHT, "--json").json["ids"]
    page = find_newest_feed_page(https_server, "kay")
    assert kay("message", "erase", item_id, "--json", code=6).json["state"] == "in_history"
    https_server.run_git("config", "receive.denyNonFastForwards", "false")
    assert kay("message", "erase", item_id, "--json").json["history"] == "truncated"
    assert page not in https_server.run_git(*LIST_OBJECTS)


def test_large_attachment_arrives_and_its_ref_is_deleted(team: GitTeam, https_server) -> None:
    content = os.urandom(5_000_000)
    (team.kay.base / "plan.bin").write_bytes(content)
    (item_id,) = team.kay("send", "scout", "plan", "--attach", "plan.bin", "--json").json["ids"]
    team.tick()
    team.scout("message", "show", item_id, "--save", ".")
    assert (team.scout.base / "plan.bin").read_bytes() == content
    assert len(https_server.run_git("for-each-ref").splitlines()) == 1


def test_network_moves_to_git_and_back(tmp_path: Path, https_server: HttpsGitServer) -> None:
    team = GitTeam(tmp_path, str(tmp_path / "drive"))
    https_server.create_repository("local")
    https_server.run_git("config", "--remove-section", "gc", name="local")
    locations = [
        https_server.create_repository(),
        https_server.get_path("local").as_uri(),
        team.url,
    ]
    for location in locations:
        team.kay("send", "scout", location)
        team.kay("network", "move", location)
        team.tick()
        assert team.scout("status", "--json").json["share"] == location
    assert list_texts(team.scout) == sorted(locations)


@pytest.mark.parametrize("danger", ["hooks/pre-receive", "config", ".git", "shared"])
def test_move_to_a_local_repository_that_could_run_code_is_refused(
    tmp_path: Path, danger: str
) -> None:
    """GIT-5."""
    path = tmp_path / "team.git"
    subprocess.run(["git", "init", "-q", "--bare", path], check=True)
    identity = Identity(name="kay", cluster="lab", network="", share="git@host:team", key="")
    check_move_destination(path.as_uri(), identity, None)
    if danger == "shared":
        identity = identity.with_share(str(tmp_path), None)
    else:
        (path / danger).write_text("[core]\nhooksPath = /elsewhere\n")
    with pytest.raises(UsageError):
        check_move_destination(path.as_uri(), identity, None)


def test_link_carries_a_message_to_a_cluster_on_git(team: GitTeam, tmp_path: Path) -> None:
    plant = str(tmp_path / "plant")
    team.kay("init", plant, "--cluster", "plant", *INIT_OPTIONS)
    team.kay("network", "link", "add", team.url, "--network", plant)
    team.kay("tick", "--all")
    team.kay("send", "scout@team-kay", "from the plant", "--as", "kay@plant")
    for _ in range(3):
        team.kay("tick", "--all")
    team.scout("tick")
    assert list_texts(team.scout) == ["from the plant"]


@pytest.mark.slow
def test_message_is_queued_while_its_attachment_is_uploaded(
    team: GitTeam, https_server: HttpsGitServer, tmp_path: Path
) -> None:
    (tmp_path / "large").write_bytes(os.urandom(300_000))
    states = set()
    https_server.on_push = lambda _: states.add(
        team.kay("message", "trace", "--json").json[0]["state"]
    )
    sent = team.kay("send", "scout", "data", "--attach", str(tmp_path / "large"), "--json").json
    assert (states, sent["state"]) == ({"queued"}, "delivered")


def test_join_after_a_move_keeps_the_given_protocol_and_the_trusted_root(
    tmp_path: Path, https_server: HttpsGitServer, ssh_server: SshGitServer
) -> None:
    team = GitTeam(tmp_path, str(tmp_path / "drive"))
    ssh_url = ssh_server.create_repository()
    path = ssh_server.get_path()
    link = https_server.directory / path.relative_to("/")
    link.parent.mkdir(parents=True)
    link.symlink_to(path)
    team.kay("network", "move", f"{https_server.base_url}{path}")
    joined = team.scout("join", ssh_url, "--name", "scout", "--json").json
    assert (joined["share"], joined["pinned"]) == (ssh_url, True)
    team.scout("tick")
    assert team.scout("status", "--json").json["share"] == ssh_url
