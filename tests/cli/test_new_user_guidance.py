"""What somebody meets who knows only the README: each answer is true, and leads on."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from peer.storage.task_options import TaskOptions
from peer.tasks import dispatch, queue
from tests.cli.test_tasks import agent
from tests.integrations.test_mcp_task_tools import opened
from tests.support.peer_cli import PeerCli, make_network, run_on_terminal
from tests.support.scheduler_tools import FakeSchedulerTools

KAY = ("--as", "kay")
CORE = ("--as", "core")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def mailbox(peer: PeerCli) -> None:
    peer("join", str(peer.share), "--name", "kay")
    peer("admit", "kay", "--steward")


@pytest.fixture
def laptop(tmp_path: Path) -> PeerCli:
    """Another machine, with an empty home."""
    return PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "laptop")})


@pytest.fixture
def plant(laptop: PeerCli) -> str:
    """The folder of another team."""
    folder = str(laptop.base / "plant")
    laptop("network", "create", folder, "--cluster", "plant", "--steward", "pia", "--no-passphrase")
    return folder


@pytest.mark.usefixtures("mailbox")
def test_a_steward_finds_what_the_team_knows_and_who_disputes_it(peer: PeerCli) -> None:
    told = peer("share", "copper conducts", *CORE).stdout.strip()
    peer.tick_all()
    peer("knowledge", "dispute", told, "--because", "not mine", "--as", "scout")
    peer("tick", *KAY)
    hits = peer("recall", "copper", "--words-only", "--json", *KAY).json["hits"]
    assert [one["id"] for one in hits] == [told]
    assert "scout" in peer("why", told, *KAY).stdout


def test_a_machine_that_is_brought_back_syncs_by_itself(peer: PeerCli, laptop: PeerCli) -> None:
    assert "--name scout --rekey`" in peer("invite", "scout", code=2).stderr
    laptop.env |= FakeSchedulerTools(peer.base / "tools").environment
    joined = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json")
    assert "`peer network show`" in joined.stderr, "where a steward reads the root"
    assert joined.json["every"] == "*/5 * * * *"
    assert laptop("schedule", "show", "--json").json["installed"]


def test_a_new_key_is_admitted_by_one_command_whoever_names_it(
    peer: PeerCli, laptop: PeerCli
) -> None:
    command = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json").json["admit"]
    assert command in laptop("status").stdout
    assert peer("admit").stdout.endswith(f"{command}\n")


def test_the_backup_of_a_key_comes_back_as_it_says(peer: PeerCli, laptop: PeerCli) -> None:
    assert "ask a steward" in laptop("halt", code=3).stderr
    assert "stewards/" in peer("steward", "backup", "safe").stdout
    shutil.copytree(peer.base / "safe", peer.base / "laptop" / "stewards")
    laptop("halt")


@pytest.mark.usefixtures("mailbox")
def test_who_has_a_code_is_not_told_to_found_a_network(peer: PeerCli, laptop: PeerCli) -> None:
    said = laptop(*peer("invite", "guest").stdout.split()[1:], code=5).stderr
    assert "name the shared folder" in said
    assert "create" not in said
    peer("tick", *CORE)
    listed = peer("peers", *CORE).stdout
    assert "idle" not in next(one for one in listed.splitlines() if "guest" in one)
    assert "kay" in listed, "somebody to write to"


def test_a_link_syncs_as_often_as_the_peer_that_made_it(peer: PeerCli, plant: str) -> None:
    peer.env |= FakeSchedulerTools(peer.base / "tools").environment
    peer("schedule", "install", "--cron", "*/10 * * * *", *CORE)
    assert "lab@plant syncs every 10 minutes" in peer("link", "add", plant, *CORE).stdout
    assert peer("schedule", "show", "--as", "lab", "--json").json["installed"]


def test_a_link_of_two_new_peers_warns_of_cron_once(laptop: PeerCli) -> None:
    tools = FakeSchedulerTools(laptop.base / "tools")
    laptop.env |= tools.environment
    next(laptop.base.glob("tools/**/systemctl")).write_text("#!/bin/sh\nexit 1\n")
    other = PeerCli(laptop.base)
    other("network", "create", "plant", "--cluster", "plant", "--steward", "pia", "--no-passphrase")
    laptop("init", "net", "--cluster", "lab", "--no-passphrase", "--every", "6h")
    said = laptop("link", "add", "plant")
    assert said.stdout.count("syncs every 6 hours") == 2
    assert said.stderr.count("cron ticks only while") == 1


def test_a_steward_with_a_link_still_sees_who_heard_a_halt(peer: PeerCli, plant: str) -> None:
    added = peer("link", "add", plant, *CORE).stdout
    peer("halt")
    assert "not confirmed yet by core" in peer("network", "show").stdout
    assert "peer schedule install --as lab@plant" in added


def test_a_squad_that_was_just_made_takes_tasks(peer: PeerCli) -> None:
    peer("squad", "add", "dev", "librarian", "scout")
    assert "steward" not in peer("do", "--squad", "dev", "echo one", *CORE).stderr
    assert "`peer squad add dev core`" in peer("do", "--squad", "dev", "count", *CORE).stderr
    assert "steward" not in peer("do", "--on", "scout", "count", "--as", "librarian").stderr
    assert peer("squad").stdout == "dev  librarian, scout\n"


def test_a_task_that_will_need_a_yes_says_so(peer: PeerCli) -> None:
    said = peer("do", "--on", "scout", "count", *CORE).stderr
    assert "`peer squad add team core scout`" in said


@pytest.mark.usefixtures("mailbox")
def test_a_request_in_the_inbox_leads_to_its_answer(peer: PeerCli) -> None:
    rule = '[[policy]]\neffect = "run"\nkind = "echo"\nverdict = "approve"\n'
    (peer.base / "charter.toml").write_text(f'scope = "*"\nreplaces = 1\n{rule}')
    peer("charter", "sign", "charter.toml")
    peer("do", "echo one", *CORE, code=6)
    peer.tick_all()
    peer("tick", *KAY)
    said = peer("inbox", *KAY).stdout
    assert "asks whether it may run this:" in said
    assert "peer approvals" in said


def test_a_halt_is_told_in_words_with_the_way_out(peer: PeerCli) -> None:
    peer("halt", "--because", "smoke")
    assert "`peer resume`" in peer("do", "echo one", *CORE).stderr
    said = peer("status", *CORE).stdout
    assert said.startswith("halted by a steward: the whole network (smoke)\n")
    assert "`peer resume`" in said
    assert "*" not in peer("tick", *CORE).stdout + peer("network", "show").stdout


def test_a_goal_leads_to_who_works_on_it(peer: PeerCli) -> None:
    assert "`peer goal add ID TEXT`" in peer("goal", "add", "Keep it dry", code=2).stderr
    assert "brain.every" in peer("goal", "add", "dry", "Keep it dry").stdout
    assert "Keep it dry" in peer("goal").stdout
    assert "Keep it dry" in peer("brain", *CORE).stdout, "before any tick"
    assert "Keep it dry" in peer("think", "--dry-run", "--as", "scout").stdout


def test_small_answers_lead_on(peer: PeerCli) -> None:
    assert "`peer tick`" in peer("sync", code=2).stderr
    assert "`peer inbox --as core`" in peer("ask", "what conducts?", *CORE).stderr
    assert peer("doctor", *CORE).stdout.endswith("worth a look\n"), "the steward's key lies open"


def test_a_new_brain_gives_the_doctor_nothing_to_say(tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    peer("brain", "--as", "core")
    assert list(peer.home.rglob("SKILL.md"))
    assert ".md" not in peer("doctor", "--as", "core").stdout


@pytest.mark.usefixtures("mailbox")
def test_a_steward_is_told_of_a_machine_that_wants_to_come_back(
    peer: PeerCli, laptop: PeerCli
) -> None:
    command = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json").json["admit"]
    assert command in peer("status", *KAY).stdout
    assert peer(*command.split()[1:]).stderr.count("encryption key") == 1, "only the new one"
    assert "--rekey" not in peer("status", *KAY).stdout


@pytest.mark.slow
def test_a_script_beside_one_agent_hears_what_waits_for_the_person(laptop: PeerCli) -> None:
    laptop("network", "create", "net", "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    laptop("join", "net", "--name", "core")
    laptop("admit", "core")
    laptop("join", "net", "--name", "guest", "--home", "elsewhere")
    for command in ("status", "attention", "report"):
        said = laptop(command).stdout
        assert "`peer attention --as kay`" in said
        assert "Nothing needs you" not in said
    assert "--as kay" not in laptop("attention", *CORE).stdout


def test_the_first_help_names_the_way_to_stop(laptop: PeerCli) -> None:
    assert "tasks, report, halt" in laptop("--help").stdout


def test_the_inbox_needs_no_tick_after_a_new_key_was_admitted(peer: PeerCli) -> None:
    """As everybody's is who came with a code."""
    peer("rekey", "--as", "scout")
    peer("admit", "scout", "--rekey")
    peer("ask", "what conducts?", *CORE)
    assert "what conducts?" in peer("inbox", "--as", "scout").stdout


def test_a_link_says_how_to_write_over_it(peer: PeerCli, plant: str) -> None:
    assert "`peer send NAME@plant TEXT" in peer("link", "add", plant, *CORE).stdout
    peer("send", "pia@plant", "hello", "--as", "scout")
    assert "  under way  " in peer("outbox", "--as", "scout").stdout


def test_who_misses_the_folder_is_told_how_to_follow_a_move(peer: PeerCli) -> None:
    peer("network", "move", "new")
    shutil.rmtree(peer.share)
    assert "`peer join DIR --name core`" in peer("status", *CORE).stdout
    peer("join", "new", "--name", "core")
    peer("tick", *CORE)


def test_a_terminal_gets_whole_words_and_commands_and_a_pipe_whole_lines(peer: PeerCli) -> None:
    command = peer("join", str(peer.share), "--name", "guest", "--json").json["admit"]
    piped = peer("network", "show").stdout
    shown = run_on_terminal(peer, ["network", "show"], 50)
    assert f"if its owner says the same: {command}\n" in piped
    assert shown.split() == piped.split()
    long = [one.strip() for one in shown.splitlines() if len(one) > 50 and "/" not in one]
    assert long == [command]


@pytest.mark.usefixtures("mailbox")
def test_a_task_says_that_it_waits_for_a_yes_which_names_one_hash(peer: PeerCli) -> None:
    rule = '[[policy]]\neffect = "run"\nkind = "echo"\nverdict = "approve"\n'
    (peer.base / "charter.toml").write_text(f'scope = "*"\nreplaces = 1\n{rule}')
    peer("charter", "sign", "charter.toml")
    peer("do", "echo one", *CORE, code=6)
    peer.tick_all()
    peer("tick", *KAY)
    said = peer("approve", peer("approvals", "--json").json[0]["id"]).stderr
    assert len(set(re.findall("[0-9a-f]{64}", said))) == 1
    assert "waits for a steward's yes" in peer("tasks", *CORE).stdout


def test_a_task_is_found_on_both_machines_by_the_id_that_was_printed(peer: PeerCli) -> None:
    with opened(peer, "core") as core:  # where no worker was started
        id_ = queue.add_task(core, "echo one", options=TaskOptions(on="scout")).id[:8]
        dispatch.dispatch_pending(core)
    peer.tick_all()
    assert f"who calls it {id_}" in peer("task", "show", id_, "--as", "scout").stdout
    assert "unknown, done by scout" in peer("spend", *CORE).stdout


@pytest.mark.slow
def test_think_says_at_once_that_its_agent_failed(peer: PeerCli) -> None:
    peer.env["PEER_NAME"] = "core"
    agent(peer, "clerk", "exit 1")
    peer("goal", "add", "dry", "Keep it dry")
    assert "clerk came to no decision" in peer("think", code=1).stderr
    assert peer("tasks", "--json").json == [], "nothing keeps a person from asking again"
