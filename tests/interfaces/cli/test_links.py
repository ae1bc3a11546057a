"""CLI tests for links between two clusters, each with its own home and shared folder."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from peer.home import marks
from tests.support.links import ClusterCli, invite_bridge, link_clusters
from tests.support.processes import ChildProcess
from tests.support.web_client import WebClient


@pytest.fixture
def lab(tmp_path: Path) -> ClusterCli:
    side = ClusterCli(tmp_path / "one").create_cluster("lab.eu", "kay")
    side("join", str(side.share), "--name", "gate")
    side("member", "admit", "gate")
    return side


@pytest.fixture
def plant(tmp_path: Path) -> ClusterCli:
    return ClusterCli(tmp_path / "two").create_cluster("plant", "pia")


@pytest.mark.integration
def test_link_forwards_insights_once_stewards_of_both_clusters_admit_it(
    lab: ClusterCli, plant: ClusterCli
) -> None:
    add = ("network", "link", "add", str(plant.share), "--as", "gate")
    assert "peer member invite lab.eu --link" in lab(*add, code=6).stderr
    code = invite_bridge(plant, "lab.eu")
    for _ in range(2):  # The command is idempotent.
        into_lab, into_plant = lab(*add, *code, "--json").json
    assert lab("status", "--json").json["peer"] == "kay", "a bridge identity is not the default"
    # The local side is admitted at once, because its steward's key is in this home.
    assert (into_lab["cluster"], into_lab["waiting_for"]) == ("lab.eu", None)
    assert into_plant["waiting_for"] == "pia"
    assert not into_lab["active"], "both directions must be admitted first"
    plant("tick")
    lab("tick", "--all")

    insight_id = plant(
        "knowledge", "add", "valves stick below 4 °C", "--topic", "valves"
    ).stdout.strip()
    lab("tick", "--as", "gate")
    (hit,) = lab("knowledge", "search", "valves", "--as", "gate", "--json").json["hits"]
    assert (hit["id"], hit["from"], hit["via"]) == (insight_id, "pia@plant", ["gate"])
    assert not hit["unverified"], "the bridge itself can verify the author"
    assert "pia@plant via gate" in lab("message", "show", insight_id, "--as", "gate").stdout
    assert "pia@plant → gate" in lab("message", "trace", insight_id, "--as", "gate").stdout
    lab("knowledge", "rate", insight_id, "wrong", "--reason", "it leaks", "--as", "gate")
    reputations = {
        row["name"]: row for row in lab("member", "reputation", "--as", "gate", "--json").json
    }
    assert reputations["pia@plant"]["bad"] > 0
    steward_view = {
        row["name"]: row for row in lab("member", "reputation", "--as", "kay", "--json").json
    }
    assert steward_view["gate"]["forwards_from"] == ["plant"]
    (into_lab, into_plant) = lab("network", "show", "--json").json["links"]
    assert into_lab["active"]
    assert into_plant["active"]
    assert into_lab["last_forwarded_at"]
    assert into_lab["remaining_allowance"] == 2_799
    assert "plant → lab.eu" in WebClient(lab).log_in().get("/network")


@pytest.mark.integration
def test_link_disappears_after_stewards_of_both_clusters_remove_it(
    lab: ClusterCli, plant: ClusterCli
) -> None:
    link_clusters(lab, plant, "--as", "gate")
    assert len(lab("network", "show", "--json").json["links"]) == 2
    (remote_link,) = plant("network", "show", "--json").json["links"]
    assert (remote_link["source"], remote_link["bridge"], remote_link["local"]) == (
        "lab.eu",
        "lab",
        False,
    )
    assert "lab.eu → plant  lab may forward from another machine" in plant("network", "show").stdout
    lab("network", "link", "remove", "plnt", code=3)
    assert lab("network", "link", "remove", "plant", "--json").json["bridges"] == ["gate"]
    lab("network", "link", "remove", "plant", code=3)
    assert lab("network", "show", "--json").json["links"] == []
    plant("tick")
    assert [link["has_ended"] for link in plant("network", "show", "--json").json["links"]] == [
        True
    ]
    plant("network", "link", "remove", "lab.eu")
    assert plant("network", "show", "--json").json["links"] == []
    assert "leave" not in lab("network", "show").stdout


@pytest.mark.integration
def test_removing_link_that_was_never_admitted_cancels_its_ticket(
    lab: ClusterCli, plant: ClusterCli
) -> None:
    code = invite_bridge(plant, "lab.eu")
    plant("network", "link", "remove", "lab.eu")
    lab("network", "link", "add", str(plant.share), *code, "--as", "gate", code=6)
    assert lab("network", "show", "--json").json["links"] == []


@pytest.mark.integration
def test_link_add_by_a_steward_creates_a_separate_peer_to_bridge_the_clusters(
    lab: ClusterCli, plant: ClusterCli
) -> None:
    """A mailbox is not bound by a charter, so it could not be made to withhold items."""
    link_clusters(plant, lab)
    ends = {
        end["cluster"]: end
        for end in plant("network", "link", "add", str(lab.share), "--json").json
    }
    assert (ends["lab.eu"]["bridge"], ends["plant"]["bridge"]) == ("plant", "lab")
    plant("tick", "--all")
    assert all(end["active"] for end in plant("network", "show", "--json").json["links"])


@pytest.mark.integration
def test_link_add_admits_both_directions_if_one_steward_controls_both_clusters(
    lab: ClusterCli,
) -> None:
    other = lab.base / "other"
    lab("network", "create", str(other), "--cluster", "eu", "--parent", str(lab.share))
    result = lab("network", "link", "add", str(other), "--as", "gate")
    assert "another command" not in result.stderr
    assert [end["active"] for end in lab("network", "show", "--json").json["links"]] == [True, True]


@pytest.mark.costly
def test_link_to_a_cluster_with_the_same_name_is_rejected(lab: ClusterCli, tmp_path: Path) -> None:
    other = ClusterCli(tmp_path / "three").create_cluster("lab.eu", "ann")
    assert (
        "--cluster NAME"
        in lab("network", "link", "add", str(other.share), "--as", "gate", code=2).stderr
    )
    assert lab("network", "show", "--json").json["links"] == []


@pytest.mark.integration
def test_muting_hides_a_topic_peer_or_cluster_and_a_muted_topic_is_not_forwarded(
    lab: ClusterCli, plant: ClusterCli
) -> None:
    link_clusters(lab, plant, "--as", "gate")
    lab("tick", "--all")
    lab("knowledge", "add", "wages rise", "--topic", "payroll", "--as", "gate")
    lab("knowledge", "mute", "payroll", "--as", "lab")
    lab("tick", "--all")
    assert lab("knowledge", "search", "wages", "--as", "gate", "--json").json["hits"]
    for target, full_target in (
        ("payroll", "payroll"),
        ("gate", "gate@lab.eu"),
        ("@lab.eu", "@lab.eu"),
    ):
        assert full_target in lab("knowledge", "mute", target, "--as", "gate").stdout
        result = lab("knowledge", "search", "wages", "--as", "gate", "--json")
        assert result.json["hits"] == []
        assert full_target in result.stderr, "the output names the muted target"
        assert (
            lab("knowledge", "search", "--topic", "payroll", "--as", "gate", "--json").json["hits"]
            == []
        )
        lab("knowledge", "mute", target, "--remove", "--as", "gate")
        lab("knowledge", "mute", target, "--remove", "--as", "gate", code=3)
    assert lab("knowledge", "mute", "--as", "gate", "--json").json == []
    for typo in ("fabel", "@plnt", "ada@plant"):
        assert (
            "no stored knowledge matches" in lab("knowledge", "mute", typo, "--as", "gate").stdout
        )
        lab("knowledge", "mute", typo, "--remove", "--as", "gate")
    assert lab("knowledge", "search", "wages", "--as", "gate", "--json").json["hits"]


@pytest.mark.integration
def test_cross_cluster_messages_support_attachments_encryption_replies_and_trace(
    lab: ClusterCli, plant: ClusterCli
) -> None:

    link_clusters(lab, plant, "--as", "gate")
    lab("join", str(lab.share), "--name", "ada")
    lab("member", "admit", "ada")

    def sync() -> None:
        for side in (lab, plant, lab, plant):
            side("tick", "--all")

    sync()
    figures = lab.base / "figures.csv"
    figures.write_text("1,2,3\n")
    sent = lab("send", "pia@plant", "the figures", "--attach", str(figures), "--as", "ada")
    message_id = sent.stdout.strip()
    assert "pia@plant" in sent.stderr
    assert "delivered" not in sent.stderr, "only the bridge has it so far"
    assert lab("message", "trace", "--as", "ada", "--json").json[0]["explanation"]
    sync()
    (message,) = plant("inbox", "--json").json
    assert (message["from"], message["text"], message["via"]) == (
        "ada@lab.eu",
        "the figures",
        ["lab"],
    )
    plant("message", "show", message_id, "--save", str(plant.base))
    assert (plant.base / "figures.csv").read_text() == "1,2,3\n"
    assert "gate" in lab("message", "trace", message_id, "--as", "ada").stdout
    sync()
    events = lab("message", "trace", message_id, "--as", "ada", "--json").json["events"]
    (receipt,) = [event for event in events if event["what"] == "acknowledged"]
    assert "pia@plant" in receipt["where"]
    assert lab("message", "trace", "--as", "ada", "--json").json == []
    lab("send", "pia@plant", "and the code", "--encrypt", "--as", "ada")
    sync()
    secret = plant("inbox", "--json").json[-1]
    assert (secret["text"], secret["encrypted"]) == ("and the code", True)
    plant("message", "reply", secret["id"], "thanks")
    sync()
    answer = lab("inbox", "--as", "ada", "--json").json[-1]
    assert (answer["text"], answer["encrypted"]) == ("thanks", True)


@pytest.mark.slow
def test_cross_cluster_message_can_be_awaited_and_cancelled_while_queued(
    lab: ClusterCli, plant: ClusterCli
) -> None:
    link_clusters(lab, plant, "--as", "gate")
    lab("tick", "--all")
    lab.share.rename(lab.base / "away")
    queued = lab("send", "pia@plant", "never mind", "--as", "kay").stdout.strip()
    lab("message", "erase", queued, "--as", "kay")
    (lab.base / "away").rename(lab.share)
    argv = lab.build_argv("send", "pia@plant", "hello", "--as", "kay", "--wait", "processed")
    argv += ["--timeout", "600"]
    with ChildProcess(argv, env=lab.environment, stdout=subprocess.PIPE) as process:
        while process.poll() is None:
            for side, name in ((lab, "gate"), (lab, "lab"), (plant, "pia")):
                side("tick", "--as", name)
    assert process.returncode == 0
    [message] = plant("inbox", "--json").json
    assert message["text"] == "hello"
    assert (
        "already received" in lab("message", "erase", message["id"], "--as", "kay", code=1).stderr
    )


@pytest.mark.integration
@pytest.mark.parametrize("options", [(), ("--no-encryption",)])
def test_link_to_an_unencrypted_cluster_prints_a_warning(
    lab: ClusterCli, tmp_path: Path, options: tuple[str, ...]
) -> None:
    plant = ClusterCli(tmp_path)
    plant(
        "init",
        str(plant.share),
        "--cluster",
        "plant",
        "--as",
        "pia",
        "--no-passphrase",
        "--every",
        "never",
        *options,
    )
    code = invite_bridge(plant, "lab.eu")
    result = lab("network", "link", "add", str(plant.share), *code, "--as", "gate")
    assert ("plant is not encrypted" in result.stderr) == bool(options)


@pytest.mark.integration
def test_link_says_that_a_receiver_has_to_tick(lab: ClusterCli, plant: ClusterCli) -> None:
    code = invite_bridge(plant, "lab.eu")
    marks.set_mark(str(next(lab.home.glob("peers/kay.*"))), marks.REQUESTED)
    result = lab("network", "link", "add", str(plant.share), *code)
    assert "at its next tick" in result.stdout
