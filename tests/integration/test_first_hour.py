"""What somebody meets who knows only the README: each answer is true, and leads on."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from peer.storage.task_options import Options
from peer.tasks import queue, team
from tests.integration.scheduling import Tools
from tests.integration.test_cli_tasks import agent
from tests.integration.test_task_tools import opened
from tests.integration.typist import Typist, on_terminal, settled

KAY, CORE = ("--as", "kay"), ("--as", "core")


@pytest.fixture
def peer(tmp_path: Path) -> Typist:
    return settled(tmp_path)


@pytest.fixture
def mailbox(peer: Typist) -> None:
    peer("join", str(peer.share), "--name", "kay")
    peer("admit", "kay", "--steward")


@pytest.fixture
def laptop(tmp_path: Path) -> Typist:
    """Another machine, with an empty home."""
    return Typist(tmp_path, {"PEER_HOME": str(tmp_path / "laptop")})


@pytest.fixture
def plant(laptop: Typist) -> str:
    """The folder of another team."""
    folder = str(laptop.base / "plant")
    laptop("network", "create", folder, "--cluster", "plant", "--steward", "pia", "--no-passphrase")
    return folder


@pytest.mark.usefixtures("mailbox")
def test_a_steward_finds_what_the_team_knows_and_who_disputes_it(peer: Typist) -> None:
    told = peer("share", "copper conducts", *CORE).out.strip()
    peer.round()
    peer("knowledge", "dispute", told, "--because", "not mine", "--as", "scout")
    peer("tick", *KAY)
    hits = peer("recall", "copper", "--words-only", "--json", *KAY).json["hits"]
    assert [one["id"] for one in hits] == [told]
    assert "scout" in peer("why", told, *KAY).out


def test_a_machine_that_is_brought_back_syncs_by_itself(peer: Typist, laptop: Typist) -> None:
    assert "--name scout --rekey`" in peer("invite", "scout", code=2).err
    laptop.env |= Tools(peer.base / "tools").environment
    joined = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json")
    assert "`peer network show`" in joined.err, "where a steward reads the root"
    assert joined.json["every"] == "*/5 * * * *"
    assert laptop("schedule", "show", "--json").json["installed"]


def test_a_new_key_is_admitted_by_one_command_whoever_names_it(
    peer: Typist, laptop: Typist
) -> None:
    command = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json").json["admit"]
    assert command in laptop("status").out
    assert peer("admit").out.endswith(f"{command}\n")


def test_the_backup_of_a_key_comes_back_as_it_says(peer: Typist, laptop: Typist) -> None:
    assert "ask a steward" in laptop("halt", code=3).err
    assert "stewards/" in peer("steward", "backup", "safe").out
    shutil.copytree(peer.base / "safe", peer.base / "laptop" / "stewards")
    laptop("halt")


@pytest.mark.usefixtures("mailbox")
def test_who_has_a_code_is_not_told_to_found_a_network(peer: Typist, laptop: Typist) -> None:
    said = laptop(*peer("invite", "guest").out.split()[1:], code=5).err
    assert "name the shared folder" in said
    assert "create" not in said
    peer("tick", *CORE)
    listed = peer("peers", *CORE).out
    assert "idle" not in next(one for one in listed.splitlines() if "guest" in one)
    assert "kay" in listed, "somebody to write to"


def test_a_link_syncs_as_often_as_the_peer_that_made_it(peer: Typist, plant: str) -> None:
    peer.env |= Tools(peer.base / "tools").environment
    peer("schedule", "install", "--cron", "*/10 * * * *", *CORE)
    assert "lab@plant syncs every 10 minutes" in peer("link", "add", plant, *CORE).out
    assert peer("schedule", "show", "--as", "lab", "--json").json["installed"]


def test_a_link_of_two_new_peers_warns_of_cron_once(laptop: Typist) -> None:
    tools = Tools(laptop.base / "tools")
    laptop.env |= tools.environment
    next(laptop.base.glob("tools/**/systemctl")).write_text("#!/bin/sh\nexit 1\n")
    other = Typist(laptop.base)
    other("network", "create", "plant", "--cluster", "plant", "--steward", "pia", "--no-passphrase")
    laptop("init", "net", "--cluster", "lab", "--no-passphrase", "--every", "6h")
    said = laptop("link", "add", "plant")
    assert said.out.count("syncs every 6 hours") == 2
    assert said.err.count("cron ticks only while") == 1


def test_a_steward_with_a_link_still_sees_who_heard_a_halt(peer: Typist, plant: str) -> None:
    added = peer("link", "add", plant, *CORE).out
    peer("halt")
    assert "not confirmed yet by core" in peer("network", "show").out
    assert "peer schedule install --as lab@plant" in added


def test_a_squad_that_was_just_made_takes_tasks(peer: Typist) -> None:
    peer("squad", "add", "dev", "librarian", "scout")
    assert "steward" not in peer("do", "--squad", "dev", "echo one", *CORE).err
    assert "`peer squad add dev core`" in peer("do", "--squad", "dev", "count", *CORE).err
    assert "steward" not in peer("do", "--on", "scout", "count", "--as", "librarian").err
    assert peer("squad").out == "dev  librarian, scout\n"


def test_a_task_that_will_need_a_yes_says_so(peer: Typist) -> None:
    said = peer("do", "--on", "scout", "count", *CORE).err
    assert "`peer squad add team core scout`" in said


@pytest.mark.usefixtures("mailbox")
def test_a_request_in_the_inbox_leads_to_its_answer(peer: Typist) -> None:
    rule = '[[policy]]\neffect = "run"\nkind = "echo"\nverdict = "approve"\n'
    (peer.base / "charter.toml").write_text(f'scope = "*"\nreplaces = 1\n{rule}')
    peer("charter", "sign", "charter.toml")
    peer("do", "echo one", *CORE, code=6)
    peer.round()
    peer("tick", *KAY)
    said = peer("inbox", *KAY).out
    assert "asks whether it may run this:" in said
    assert "peer approvals" in said


def test_a_halt_is_told_in_words_with_the_way_out(peer: Typist) -> None:
    peer("halt", "--because", "smoke")
    assert "`peer resume`" in peer("do", "echo one", *CORE).err
    said = peer("status", *CORE).out
    assert said.startswith("halted by a steward: the whole network (smoke)\n")
    assert "`peer resume`" in said
    assert "*" not in peer("tick", *CORE).out + peer("network", "show").out


def test_a_goal_leads_to_who_works_on_it(peer: Typist) -> None:
    assert "`peer goal add ID TEXT`" in peer("goal", "add", "Keep it dry", code=2).err
    assert "brain.every" in peer("goal", "add", "dry", "Keep it dry").out
    assert "Keep it dry" in peer("goal").out
    assert "Keep it dry" in peer("brain", *CORE).out, "before any tick"
    assert "Keep it dry" in peer("think", "--dry-run", "--as", "scout").out


def test_small_answers_lead_on(peer: Typist) -> None:
    assert "`peer tick`" in peer("sync", code=2).err
    assert "`peer inbox --as core`" in peer("ask", "what conducts?", *CORE).err
    assert peer("doctor", *CORE).out.endswith("worth a look\n"), "the steward's key lies open"


def test_a_new_brain_gives_the_doctor_nothing_to_say(tmp_path: Path) -> None:
    peer = settled(tmp_path)
    peer("brain", "--as", "core")
    assert list(peer.home.rglob("SKILL.md"))
    assert ".md" not in peer("doctor", "--as", "core").out


@pytest.mark.usefixtures("mailbox")
def test_a_steward_is_told_of_a_machine_that_wants_to_come_back(
    peer: Typist, laptop: Typist
) -> None:
    command = laptop("join", str(peer.share), "--name", "scout", "--rekey", "--json").json["admit"]
    assert command in peer("status", *KAY).out
    assert peer(*command.split()[1:]).err.count("encryption key") == 1, "only the new one"
    assert "--rekey" not in peer("status", *KAY).out


@pytest.mark.slow
def test_a_script_beside_one_agent_hears_what_waits_for_the_person(laptop: Typist) -> None:
    laptop("network", "create", "net", "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    laptop("join", "net", "--name", "core")
    laptop("admit", "core")
    laptop("join", "net", "--name", "guest", "--home", "elsewhere")
    for command in ("status", "attention", "report"):
        said = laptop(command).out
        assert "`peer attention --as kay`" in said
        assert "Nothing needs you" not in said
    assert "--as kay" not in laptop("attention", *CORE).out


def test_the_first_help_names_the_way_to_stop(laptop: Typist) -> None:
    assert "tasks, report, halt" in laptop("--help").out


def test_the_inbox_needs_no_tick_after_a_new_key_was_admitted(peer: Typist) -> None:
    """As everybody's is who came with a code."""
    peer("rekey", "--as", "scout")
    peer("admit", "scout", "--rekey")
    peer("ask", "what conducts?", *CORE)
    assert "what conducts?" in peer("inbox", "--as", "scout").out


def test_a_link_says_how_to_write_over_it(peer: Typist, plant: str) -> None:
    assert "`peer send NAME@plant TEXT" in peer("link", "add", plant, *CORE).out
    peer("send", "pia@plant", "hello", "--as", "scout")
    assert "  under way  " in peer("outbox", "--as", "scout").out


def test_who_misses_the_folder_is_told_how_to_follow_a_move(peer: Typist) -> None:
    peer("network", "move", "new")
    shutil.rmtree(peer.share)
    assert "`peer join DIR --name core`" in peer("status", *CORE).out
    peer("join", "new", "--name", "core")
    peer("tick", *CORE)


def test_a_terminal_gets_whole_words_and_commands_and_a_pipe_whole_lines(peer: Typist) -> None:
    command = peer("join", str(peer.share), "--name", "guest", "--json").json["admit"]
    piped, shown = peer("network", "show").out, on_terminal(peer, ["network", "show"], 50)
    assert f"if its owner says the same: {command}\n" in piped
    assert shown.split() == piped.split()
    long = [one.strip() for one in shown.splitlines() if len(one) > 50 and "/" not in one]
    assert long == [command]


@pytest.mark.usefixtures("mailbox")
def test_a_task_says_that_it_waits_for_a_yes_which_names_one_hash(peer: Typist) -> None:
    rule = '[[policy]]\neffect = "run"\nkind = "echo"\nverdict = "approve"\n'
    (peer.base / "charter.toml").write_text(f'scope = "*"\nreplaces = 1\n{rule}')
    peer("charter", "sign", "charter.toml")
    peer("do", "echo one", *CORE, code=6)
    peer.round()
    peer("tick", *KAY)
    said = peer("approve", peer("approvals", "--json").json[0]["id"]).err
    assert len(set(re.findall("[0-9a-f]{64}", said))) == 1
    assert "waits for a steward's yes" in peer("tasks", *CORE).out


def test_a_task_is_found_on_both_machines_by_the_id_that_was_printed(peer: Typist) -> None:
    with opened(peer, "core") as core:  # where no worker was started
        id_ = queue.add(core, "echo one", options=Options(on="scout")).id[:8]
        team.hand_out(core)
    peer.round()
    assert f"who calls it {id_}" in peer("task", "show", id_, "--as", "scout").out
    assert "unknown, done by scout" in peer("spend", *CORE).out


@pytest.mark.slow
def test_think_says_at_once_that_its_agent_failed(peer: Typist) -> None:
    peer.env["PEER_NAME"] = "core"
    agent(peer, "clerk", "exit 1")
    peer("goal", "add", "dry", "Keep it dry")
    assert "clerk came to no decision" in peer("think", code=1).err
    assert peer("tasks", "--json").json == [], "nothing keeps a person from asking again"
