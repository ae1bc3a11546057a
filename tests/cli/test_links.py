"""Two clusters with a link between them, as people type it: one home and one folder each."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli
from tests.support.web_client import WebClient


class Side(PeerCli):
    """Somebody who founds a cluster, and has a peer there."""

    def found(self, cluster: str, steward: str) -> Side:
        self.base.mkdir()
        self(
            "network",
            "create",
            str(self.share),
            "--cluster",
            cluster,
            "--steward",
            steward,
            "--no-passphrase",
        )
        return self


@pytest.fixture
def lab(tmp_path: Path) -> Side:
    side = Side(tmp_path / "one").found("lab.eu", "kay")
    side("join", str(side.share), "--name", "gate")
    side("admit", "gate")
    return side


@pytest.fixture
def plant(tmp_path: Path) -> Side:
    return Side(tmp_path / "two").found("plant", "pia")


def commands(text: str) -> list[list[str]]:
    """What a steward is asked to type."""
    return [found.split()[1:] for found in re.findall(r"peer admit .*", text)]


def test_a_link_holds_when_a_steward_of_each_side_has_said_yes(lab: Side, plant: Side) -> None:
    for _ in range(2):  # again is harmless
        said = lab("link", "add", str(plant.share), "--as", "gate")
        (command,) = commands(said.stdout)  # here the steward's key is in the same home
    assert command[:4] == ["admit", "lab", "--link", "lab.eu"]
    assert lab("status", "--json").json["peer"] == "gate", "who is there for a link is not meant"
    for mine, name in ((lab, "lab"), (plant, "pia")):
        assert "--link" in mine("attention", "--as", name).stdout
    into_lab, into_plant = lab("link", "list", "--json").json
    assert (into_lab["source"], into_lab["cluster"], into_lab["admit"]) == ("plant", "lab.eu", None)
    assert into_plant["admit"] == " ".join(["peer", *command])
    assert into_plant["admit"] in lab("tick", "--as", "lab", code=6).stderr
    assert not into_lab["carries"], "not before both may"
    plant(*command)
    assert not commands(lab("link").stdout)
    lab("tick", "--all")

    told = plant("share", "valves stick below 4 °C", "--topic", "valves").stdout.strip()
    lab("tick", "--as", "lab")
    lab("tick", "--as", "gate")
    judge = lab("link", "--json").json[0]["judge"]
    assert told[:8] in judge
    lab(*judge.split()[1:])  # so it need not wait
    lab("tick", "--as", "gate")
    (hit,) = lab("recall", "valves", "--as", "gate", "--json").json["hits"]
    assert (hit["id"], hit["from"], hit["via"]) == (told, "pia@plant", ["gate"])
    assert "pia@plant via gate" in lab("read", told, "--as", "gate").stdout
    assert "pia@plant → gate" in lab("trace", told, "--as", "gate").stdout
    assert "carried to lab.eu" in lab("why", told, "--as", "lab").stdout
    lab("knowledge", "dispute", told, "--because", "it leaks", "--as", "gate")
    judged = {one["name"]: one for one in lab("reputation", "--as", "gate", "--json").json}
    assert judged["pia@plant"]["bad"] > 0
    carriers = {one["name"]: one for one in lab("reputation", "--as", "kay", "--json").json}
    assert carriers["gate"]["carries"] == ["plant"]
    (into_lab, into_plant) = lab("link", "list", "--json").json
    assert into_lab["carries"]
    assert into_plant["carries"]
    assert into_lab["last"]
    assert into_lab["left"] == 2_799
    page = WebClient(lab).log_in().get("/network")
    assert ">linked<" in page
    assert "plant → lab.eu" in page


def test_a_link_is_gone_when_both_stewards_took_it_back(lab: Side, plant: Side) -> None:
    (command,) = commands(lab("link", "add", str(plant.share), "--as", "gate").stdout)
    plant(*command)
    assert len(lab("link", "--json").json) == 2
    (there,) = plant("link", "--json").json
    assert (there["source"], there["carrier"], there["here"]) == ("lab.eu", "lab", False)
    assert "lab.eu → plant  lab may carry" in plant("link").stdout
    lab("link", "remove", "plnt", code=3)
    assert lab("link", "remove", "plant", "--json").json["carriers"] == ["gate"]
    lab("link", "remove", "plant", code=3)
    (left,) = lab("link", "--json").json
    assert (left["cluster"], left["carries"]) == ("plant", False)
    plant("link", "remove", "lab.eu")
    (leave,) = re.findall("peer (leave .*)", lab("link").stdout)
    assert lab("link", "--json").json == []
    lab(*leave.split())
    assert "leave" not in lab("link").stdout


def test_a_link_that_nobody_admitted_there_is_gone_at_once(lab: Side, plant: Side) -> None:
    lab("link", "add", str(plant.share), "--as", "gate")
    assert "peer leave --as lab@plant" in lab("link", "remove", "plant").stdout
    assert lab("link", "--json").json == []


def test_a_mailbox_gets_a_peer_beside_it_that_carries(lab: Side, plant: Side) -> None:
    """No charter binds a steward's mailbox, so none could keep anything back."""
    for _ in range(2):
        (command,) = commands(plant("link", "add", str(lab.share)).stdout)
        ends = {end["cluster"]: end for end in plant("link", "--json").json}
        assert (ends["lab.eu"]["carrier"], ends["plant"]["carrier"]) == ("plant", "lab")
        assert ends["plant"]["admit"] is None
    lab(*command)
    plant("tick", "--all")
    assert all(end["carries"] for end in plant("link", "--json").json)


def test_one_steward_of_both_sides_admits_both_at_once(lab: Side) -> None:
    other = lab.base / "other"
    lab("network", "create", str(other), "--cluster", "eu", "--under", str(lab.share))
    said = lab("link", "add", str(other), "--as", "gate")
    assert "waits for it" not in said.stderr
    assert not commands(said.stdout)
    assert [end["carries"] for end in lab("link", "--json").json] == [True, True]


def test_an_invitation_makes_somebody_else_a_member_of_both(lab: Side, plant: Side) -> None:
    line = lab("invite", "plant", "--link", "plant").stdout.split()
    joined = plant("join", str(lab.share), *line[2:])
    (command,) = re.findall("peer (link add .*)", joined.stdout)
    assert "pia" not in command, "a mailbox carries nothing"
    plant(*command.split())
    (proves,) = commands(plant("link").stdout)
    lab(*proves)  # nobody knew the other root when the code was made
    plant("tick", "--all")
    assert not commands(plant("link").stdout)
    assert {end["carries"] for end in plant("link", "--json").json} == {True}


def test_what_cannot_be_linked_is_refused_with_what_would_be_right(
    lab: Side, tmp_path: Path
) -> None:
    other = Side(tmp_path / "three").found("lab.eu", "ann")
    assert "two names" in lab("link", "add", str(other.share), "--as", "gate", code=2).stderr
    assert "itself" in lab("admit", "gate", "--link", "lab.eu", code=2).stderr
    long = ".".join(["a" * 30, "b" * 30])
    assert "59" in lab("admit", "gate", "--link", long, code=2).stderr
    assert lab("link", "--json").json == []


def test_what_is_muted_is_neither_shown_nor_carried(lab: Side, plant: Side) -> None:
    for command in commands(lab("link", "add", str(plant.share), "--as", "gate").stdout):
        plant(*command)
    lab("tick", "--all")
    told = lab("share", "wages rise", "--topic", "payroll", "--as", "gate").stdout.strip()
    lab("mute", "payroll", "--as", "lab")
    lab("tick", "--all")
    assert "waits" not in lab("why", told, "--as", "gate").stdout
    assert lab("recall", "wages", "--as", "gate", "--json").json["hits"]
    for what, named in (("payroll", "payroll"), ("gate", "gate@lab.eu"), ("@lab.eu", "@lab.eu")):
        assert named in lab("mute", what, "--as", "gate").stdout
        said = lab("recall", "wages", "--as", "gate")
        assert "Nothing" in said.stdout
        assert named in said.stderr, "it says why"
        assert "Nothing" in lab("knowledge", "list", "payroll", "--as", "gate").stdout
        assert "Nothing" in lab("knowledge", "experts", "payroll", "--as", "gate").stdout
        assert "wages" not in lab("knowledge", "digest", "--as", "gate").stdout
        lab("mute", what, "--remove", "--as", "gate")
        lab("mute", what, "--remove", "--as", "gate", code=3)
    assert lab("mute", "--as", "gate", "--json").json == []
    for typo in ("fabel", "@plnt", "ada@plant"):
        assert "nothing is known of it" in lab("mute", typo, "--as", "gate").stdout
        lab("mute", typo, "--remove", "--as", "gate")
    assert "wages" in lab("knowledge", "digest", "--as", "gate").stdout


def test_people_write_to_somebody_in_another_cluster(lab: Side, plant: Side) -> None:
    """With a file; then encrypted, and answered so; `outbox` and `trace` say where it is."""
    (command,) = commands(lab("link", "add", str(plant.share), "--as", "gate").stdout)
    plant(*command)
    lab("join", str(lab.share), "--name", "ada")
    lab("admit", "ada")

    def sync() -> None:
        for side in (lab, plant, lab, plant):
            side("tick", "--all")

    sync()
    figures = lab.base / "figures.csv"
    figures.write_text("1,2,3\n")
    sent = lab("send", "pia@plant", "the figures", "--attach", str(figures), "--as", "ada")
    id_ = sent.stdout.strip()
    assert "on its way to pia@plant" in sent.stderr
    assert lab("outbox", "--as", "ada", "--json").json[0]["reason"] == "abroad"
    sync()
    (message,) = plant("inbox", "--json").json
    assert (message["from"], message["text"], message["via"]) == (
        "ada@lab.eu",
        "the figures",
        ["lab"],
    )
    plant("save", id_, "--to", str(plant.base))
    assert (plant.base / "figures.csv").read_text() == "1,2,3\n"
    assert "gate" in lab("trace", id_, "--as", "ada").stdout
    sync()
    assert "receipt of pia@plant" in lab("trace", id_, "--as", "ada").stdout
    assert lab("outbox", "--as", "ada", "--json").json == []
    lab("send", "pia@plant", "and the code", "--encrypt", "--as", "ada")
    sync()
    secret = plant("inbox", "--json").json[-1]
    assert (secret["text"], secret["encrypted"]) == ("and the code", True)
    plant("reply", secret["id"], "thanks")
    sync()
    answer = lab("inbox", "--as", "ada", "--json").json[-1]
    assert (answer["text"], answer["encrypted"]) == ("thanks", True)


@pytest.mark.slow
def test_a_message_abroad_is_waited_for_and_taken_back_as_any_other(lab: Side, plant: Side) -> None:
    (command,) = commands(lab("link", "add", str(plant.share), "--as", "gate").stdout)
    plant(*command)
    lab("tick", "--all")
    lab.share.rename(lab.base / "away")
    queued = lab("send", "pia@plant", "never mind", "--as", "kay").stdout.strip()
    lab("outbox", "cancel", queued, "--as", "kay")
    (lab.base / "away").rename(lab.share)
    words = lab.build_argv("send", "pia@plant", "hello", "--as", "kay", "--wait", "processed")
    words += ["--timeout", "600"]
    with subprocess.Popen(words, env=lab.environment, stdout=subprocess.PIPE) as waiting:
        while waiting.poll() is None:
            for side, name in ((lab, "gate"), (lab, "lab"), (plant, "pia")):
                side("tick", "--as", name)
    assert waiting.returncode == 0
    [came] = plant("inbox", "--json").json
    assert came["text"] == "hello"
    assert "was received" in lab("outbox", "cancel", came["id"], "--as", "kay", code=1).stderr
