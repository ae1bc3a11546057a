"""From an empty folder to a team on two machines, and what a stolen code is worth."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from peer.core.clock import SystemClock, SystemEntropy
from peer.core.keys import load_key
from peer.core.shared_folder import open_share
from peer.membership.join import join_by_code
from peer.stewards.invitations import finalize_invitations
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import select_identity
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError
from tests.support.network import FakeClock
from tests.support.peer_cli import PeerCli
from tests.support.scheduler_tools import FakeSchedulerTools


class Machine(PeerCli):
    """A typist with a home of its own, who stands in the shared folder."""

    def __init__(self, base: Path, name: str) -> None:
        super().__init__(base, {"PEER_HOME": str(base / name), "LOGNAME": "kay"})


@pytest.fixture
def kay(tmp_path: Path) -> Machine:
    """Who has founded a network."""
    machine = Machine(tmp_path, "desk")
    machine("init", str(machine.share), "--no-passphrase")
    return machine


def code_for(kay: Machine, name: str, *more: str) -> str:
    """The code in the line that is to be typed on the other machine."""
    words = kay("invite", name, *more, "--home", str(kay.base / "desk")).stdout.split()
    assert words[:3] == ["peer", "join", "--code"]
    assert len(words) == 4
    return words[3]


def members(kay: Machine) -> dict[str, str | None]:
    return {m["name"]: m["fingerprint"] for m in kay("network", "show", "--json").json["members"]}


def test_two_machines_talk_after_three_commands(tmp_path: Path) -> None:
    """JOIN-6."""
    kay = Machine(tmp_path, "desk")
    laptop = Machine(tmp_path, "laptop")
    share = str(kay.share)
    founded = kay("init", share, "--no-passphrase").stdout
    assert len(founded.splitlines()) == 4
    assert "peer invite NAME" in founded
    code = code_for(kay, "codex")
    joined = laptop("join", share, "--code", "-", "--json", stdin=code + "\n").json
    assert (joined["admitted"], joined["pinned"]) == (True, True)

    sent = kay("send", "codex", "why?", "--kind", "question").stdout.strip()
    assert laptop("status").stdout.startswith("codex@share-kay "), "nothing is wrong"
    (row,) = laptop("inbox", "--json").json
    assert (row["id"], row["from"], row["text"]) == (sent, "kay", "why?")
    laptop("reply", sent, "because")
    (answer,) = kay("inbox", "--json").json
    assert (answer["from"], answer["text"]) == ("codex", "because")


def test_who_joins_with_a_code_syncs_by_itself_from_then_on(kay: Machine, tmp_path: Path) -> None:
    tools = FakeSchedulerTools(tmp_path / "tools")
    laptop = Machine(tmp_path, "laptop")
    laptop.env |= tools.environment
    share = str(kay.share)
    code = code_for(kay, "codex")
    laptop("join", share, "--code", code, "--every", "7m", code=2)
    assert not (tmp_path / "laptop").exists(), "nothing was done by halves"
    said = laptop("join", share, "--code", code).stdout
    assert "is a member, and syncs every 5 minutes" in said
    assert "peer connect codex" in said, "or Claude Code would be called codex"
    assert laptop("schedule", "show", "--json").json["cron"] == "*/5 * * * *"
    assert (kay.share / "peers" / "codex" / "heartbeat.json").exists(), "others see it alive"
    assert laptop("join", share, "--code", code, "--every", "never", "--json").json["every"] is None
    assert not laptop("schedule", "show", "--json").json["installed"]


def test_the_mailbox_of_who_founds_a_network_syncs_by_itself(tmp_path: Path) -> None:
    """Else nobody ever hears that what they wrote to this person was received."""
    tools = FakeSchedulerTools(tmp_path / "tools")
    kay = Machine(tmp_path, "desk")
    kay.env |= tools.environment
    founded = kay("init", str(kay.share), "--no-passphrase").stdout
    assert "a mailbox that syncs every 5 minutes" in founded
    assert kay("schedule", "show", "--json").json["installed"]


def test_where_nothing_can_call_it_regularly_who_joins_is_told_and_a_member(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-6."""
    said = Machine(tmp_path, "laptop")("join", str(kay.share), "--code", code_for(kay, "codex"))
    assert said.stderr.count("\n") == 1
    assert "codex does not sync by itself" in said.stderr
    assert "`peer run`" in said.stderr
    assert "is a member\n" in said.stdout


def test_init_names_the_cluster_after_folder_and_person(tmp_path: Path) -> None:
    kay = Machine(tmp_path, "desk")
    made = kay("init", str(tmp_path / "Team Drive"), "--no-passphrase", "--json").json
    assert (made["cluster"], made["steward"], made["mailbox"]) == ("team-drive-kay", "kay", "kay")
    other = kay("init", str(tmp_path / "b"), "--cluster", "lab", "--no-passphrase", "--json").json
    assert other["cluster"] == "lab"


def test_init_in_a_network_says_how_to_join_before_it_asks_anything(kay: Machine) -> None:
    said = kay("init", str(kay.share), code=2).stderr
    assert "is a network already" in said
    assert "--code CODE" in said


def test_a_machine_with_nothing_offers_both_ways(tmp_path: Path) -> None:
    new = Machine(tmp_path, "new")
    for said in (new("doctor").stdout, new("status", code=3).stderr, new("inbox", code=3).stderr):
        assert "peer init DIR" in said
        assert "peer join DIR --code CODE" in said


def test_the_doctor_reminds_of_the_backup_until_there_is_one(kay: Machine, tmp_path: Path) -> None:
    def reminded() -> bool:
        return "backup" in {c["check"] for c in kay("doctor", "--json").json["checks"]}

    assert reminded()
    copy = Path(kay("steward", "backup", str(tmp_path / "stick"), "--json").json["copy"])
    assert not reminded()
    shutil.rmtree(tmp_path / "desk")
    shutil.copytree(copy, tmp_path / "desk" / "stewards" / copy.name)
    kay("invite", "codex")  # what was restored signs


def test_a_backup_that_was_made_otherwise_ends_the_reminder(kay: Machine) -> None:
    assert kay("steward", "backup", "--done", "--json").json["copy"] is None
    assert "backup" not in {c["check"] for c in kay("doctor", "--json").json["checks"]}


def test_what_a_steward_signs_next_replaces_the_key_of_the_code(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-6, JOIN-8."""
    laptop = Machine(tmp_path, "laptop")
    code = code_for(kay, "codex")
    laptop("join", str(kay.share), "--code", code)
    laptop("send", "kay", "received at once")
    assert len(kay("inbox", "--json").json) == 1
    laptop("send", "kay", "on its way")
    before = members(kay)["codex"]
    said = kay("invite", "other").stderr
    after = members(kay)["codex"]
    assert before != after
    assert f"now has a key that nobody else saw: {after}" in said
    assert "\n  codex: the key in its code counts no more\n" in said
    assert "compromised" not in said, "which nobody is to blame for"
    assert kay("tick", "--json").json["quarantined"] == 0, "codex sends it again under its own key"
    third = Machine(tmp_path, "third")
    third("join", str(kay.share), "--code", code_for(kay, "third"))
    assert third("quarantine", "list", "--json").json == [], "codex has yet to hear of its key"
    laptop("tick")
    laptop("send", "kay", "under its own")
    kay("tick")
    trust = {m["text"]: m["trust"] for m in kay("inbox", "--json").json}
    assert (trust["received at once"], trust["under its own"]) == ("invited", "admitted")
    assert sorted(m["text"] for m in kay("inbox", "--json").json) == [
        "on its way",
        "received at once",
        "under its own",
    ]
    # Again it does no harm.
    assert laptop("join", str(kay.share), "--code", code, "--json").json["admitted"]


def test_a_code_that_was_used_is_good_for_nobody_else(kay: Machine, tmp_path: Path) -> None:
    """JOIN-7: stolen after the true one came, or before, who comes second hears of the first."""
    code = code_for(kay, "codex")
    Machine(tmp_path, "first")("join", str(kay.share), "--code", code)
    second = Machine(tmp_path, "second")
    for _ in range(2):
        said = second("join", str(kay.share), "--code", code, code=6).stderr
        assert "somebody has joined as codex with this code already" in said
        assert "peer revoke codex" in said
        kay("invite", "other")  # whatever is signed: from now on the code's key counts no more
    assert not (tmp_path / "second" / "peers").exists()


def test_two_who_came_with_one_code_both_pause_until_a_person_compares_fingerprints(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-9."""
    code = code_for(kay, "codex")
    card = kay.share / "peers" / "codex" / "card.json"
    true = Machine(tmp_path, "true")
    thief = Machine(tmp_path, "thief")
    true("join", str(kay.share), "--code", code)
    true("tick")
    for file in (kay.share / "peers" / "codex").rglob("*.json"):
        file.unlink()  # so that the thief's program takes the code for unused
    thief("join", str(kay.share), "--code", code)
    assert card.exists()
    assert "somebody else has joined with the code" in true("tick", code=6).stderr
    assert "somebody else has joined with the code" in thief("tick", code=6).stderr
    true("doctor", "--fix", code=1)  # which mends no card that only a person may decide on
    true("send", "kay", "x", code=6)

    assert "the code for codex was used twice" in kay("halt").stderr
    assert "codex" not in members(kay)
    said = true("tick", code=6).stderr
    mine = said.partition("--fingerprint ")[2].strip(" `\n")
    kay("admit", "codex", code=6)
    assert mine in kay("network", "show").stdout
    assert mine in true("status").stdout
    kay("admit", "codex", "--fingerprint", mine)
    kay("resume")
    true("tick")
    thief("tick", code=6)
    true("send", "kay", "it is me")
    assert [m["text"] for m in kay("inbox", "--json").json] == ["it is me"]


def test_a_thief_who_puts_the_card_back_is_found_by_his_life(kay: Machine, tmp_path: Path) -> None:
    """JOIN-9."""
    code = code_for(kay, "codex")
    folder = kay.share / "peers" / "codex"
    true = Machine(tmp_path, "true")
    thief = Machine(tmp_path, "thief")
    true("join", str(kay.share), "--code", code)
    shutil.move(folder, tmp_path / "kept")
    thief("join", str(kay.share), "--code", code)
    shutil.copy(tmp_path / "kept" / "card.json", folder)
    for one in (true, thief):
        assert "somebody else has joined with the code" in one("tick", code=6).stderr
    assert "the code for codex was used twice" in kay("halt").stderr
    assert "codex" not in members(kay)


def test_who_joined_with_a_code_and_repaired_its_home_is_still_one(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-9."""
    laptop = Machine(tmp_path, "laptop")
    laptop("join", str(kay.share), "--code", code_for(kay, "codex"))
    for command in ("tick", "repair", "tick"):
        laptop(command)
    assert "codex has joined with its code" in kay("invite", "other").stderr


def test_who_lost_the_race_against_a_thief_gets_the_name_with_a_new_code(
    kay: Machine, tmp_path: Path
) -> None:
    """JOIN-7."""
    code = code_for(kay, "codex")
    true = Machine(tmp_path, "true")
    thief = Machine(tmp_path, "thief")
    thief("join", str(kay.share), "--code", code)
    assert "peer revoke codex" in true("join", str(kay.share), "--code", code, code=6).stderr
    kay("revoke", "codex")
    true("join", str(kay.share), "--code", code_for(kay, "codex"))
    thief("send", "kay", "trust me", code=6)
    true("send", "kay", "it is me")
    assert [m["text"] for m in kay("inbox", "--json").json] == ["it is me"]


def test_a_code_ends_when_it_is_cancelled(kay: Machine, tmp_path: Path) -> None:
    code = code_for(kay, "codex")
    laptop = Machine(tmp_path, "laptop")
    kay("invite", "--cancel", "codex")
    assert "codex" not in members(kay)
    said = laptop("join", str(kay.share), "--code", code, code=6).stderr
    assert "has ended" in said
    assert "peer invite codex" in said
    newer = code_for(kay, "codex")
    newest = code_for(kay, "codex")
    laptop("join", str(kay.share), "--code", newer, code=6)
    laptop("join", str(kay.share), "--code", newest)
    assert "peer revoke codex" in kay("invite", "--cancel", "codex", code=6).stderr


def test_a_code_ends_after_its_time_and_who_joined_stays(kay: Machine, tmp_path: Path) -> None:
    """JOIN-7, JOIN-8: whatever is signed next takes out who never came, be it a month later."""
    late = code_for(kay, "late", "--for", "2h")
    laptop = Machine(tmp_path, "laptop")
    laptop("join", str(kay.share), "--code", code_for(kay, "codex"))
    laptop("tick")
    folder, identity = select_identity(str(tmp_path / "desk"), "stewards", "kay", None)
    later = FakeClock()
    later.wall = SystemClock().wall_ms() + 30 * 86_400_000
    with pytest.raises(HumanNeededError, match="has ended"):
        join_by_code(str(tmp_path / "x"), str(kay.share), late, later, SystemEntropy())
    signing = SigningSession(
        home=str(tmp_path / "desk"),
        identity=identity,
        archive=FolderArchive(folder),
        share=open_share(identity.share, "kay"),
        clock=later,
        entropy=SystemEntropy(),
        unlock=lambda: load_key(folder),
    )
    assert len(finalize_invitations(signing, folder)) == 2
    assert members(kay).keys() == {"codex"}
    assert finalize_invitations(signing, folder) == []
    assert "has ended" in laptop("join", str(kay.share), "--code", late, code=6).stderr


def test_a_deleted_folder_takes_nobody_s_membership(kay: Machine, tmp_path: Path) -> None:
    """JOIN-8: the steward's home heard it, and remembers that when the code's time is over."""
    laptop = Machine(tmp_path, "laptop")
    laptop("join", str(kay.share), "--code", code_for(kay, "codex"))
    for machine in (laptop, kay):
        machine("tick")
    [invitations] = (tmp_path / "desk" / "stewards").glob("*/invitations.*.json")
    invitations.write_text(re.sub('"until":[0-9]+', '"until":1', invitations.read_text()))
    shutil.rmtree(kay.share / "peers" / "codex")
    assert "codex" not in kay("invite", "other").stderr
    assert "codex" in members(kay)
    laptop("tick")
    assert "codex has joined with its code" in kay("invite", "--cancel", "other").stderr


def test_a_steward_is_told_which_keys_of_codes_still_count(kay: Machine, tmp_path: Path) -> None:
    """JOIN-8: only a signature ends them, and nobody signs but a person."""

    def told() -> dict[str, str]:
        return {one["text"]: one["level"] for one in kay("attention", "--json").json}

    code_for(kay, "late")
    Machine(tmp_path, "laptop")("join", str(kay.share), "--code", code_for(kay, "codex"))
    assert [*told().values()] == ["info"], "a new code is no trouble"
    [invitations] = (tmp_path / "desk" / "stewards").glob("*/invitations.*.json")
    invitations.write_text(re.sub('"until":[0-9]+', '"until":1', invitations.read_text()))
    assert told()["nobody used the code for late, and its time is over"] == "human"
    kay("invite", "--cancel", "late")
    assert told() == {}
    assert members(kay).keys() == {"codex"}


def test_a_night_without_the_drive_loses_nothing_and_hooks_tell_no_lies(
    kay: Machine, tmp_path: Path
) -> None:
    laptop = Machine(tmp_path, "laptop")
    away = tmp_path / "unplugged"

    def hook(event: str) -> str:
        where = ("--home", str(tmp_path / "laptop"), "--as", "codex")
        return laptop("hook", event, *where, stdin='{"stop_hook_active": false}').stdout

    laptop("join", str(kay.share), "--code", code_for(kay, "codex"))
    kay("send", "codex", "in the evening", "--kind", "question")
    kay.share.rename(away)
    for machine, to in ((kay, "codex"), (laptop, "kay")):
        machine("send", to, "at night", "--kind", "question")
        for _ in range(3):
            machine("tick", code=5)
    assert "share cannot be reached" in hook("SessionStart")
    assert hook("PreToolUse") == hook("Stop") == ""
    away.rename(kay.share)
    assert "| in the evening" in hook("Stop")
    kay("invite", "other")  # and with the morning comes a key of its own
    for machine in (laptop, kay, laptop):
        machine("tick")
    assert "| at night" in hook("Stop")
    assert hook("Stop") == "", "each once"
    assert [m["text"] for m in kay("inbox", "--json").json] == ["at night"]


def test_who_joins_in_the_wrong_folder_or_forgets_the_option_is_told_that(
    kay: Machine, tmp_path: Path
) -> None:
    code = code_for(kay, "codex")
    laptop = Machine(tmp_path, "laptop")
    assert "no NETWORK.json here" in laptop("join", str(tmp_path), "--code", code, code=5).stderr
    assert f"`peer join --code {code}`" in laptop("join", code, code=2).stderr
    assert not (tmp_path / "laptop").exists()


def test_what_is_no_whole_code_is_told_so(kay: Machine, tmp_path: Path) -> None:
    code = code_for(kay, "codex")
    longer = canonical.decode_base64(code.partition(".")[2], 37)[:-4] + b"\xff" * 4
    other = f"codex.{canonical.encode_base64(longer)}"
    ended = Machine(tmp_path, "laptop")("join", str(kay.share), "--code", other, code=6)
    assert "has ended" in ended.stderr, "who changes its time has another key"
    for text in ("codex", code[:-3], code + "aaaa", "."):
        said = Machine(tmp_path, "laptop")("join", str(kay.share), "--code", text, code=2).stderr
        assert "copy the whole line" in said
