"""Messages and an agent's page in a real browser."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from peer import Peer
from tests.support.agent_machines import Machine, create_laptop
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.links import ClusterCli, link_clusters, tick_machines
from tests.support.undoing import Clerk

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]


@pytest.fixture(scope="module")
def laptop(tmp_path_factory: pytest.TempPathFactory) -> Machine:
    """Return kay's machine, with the member ann and the paused agent clerk."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
        machine = create_laptop(tmp_path_factory.mktemp("messages"), patch)
        machine.invite("ann")
        clerk = Clerk(machine)
        clerk.take_turn({"a.txt": "14"})
        clerk.take_turn({"prices.txt": "15"}, is_interrupted=True)
    return machine


@pytest.fixture(scope="module")
def ann(laptop: Machine) -> Machine:
    return Machine(laptop.base.parent / "ann")


@pytest.fixture(scope="module")
def browser(laptop: Machine) -> Iterator[Browser]:
    with open_dashboard(laptop, "kay") as window:
        yield window


def write_message(browser: Browser, to: str, text: str, file: Path | None = None) -> None:
    browser.visit("/messages/new")
    browser.wait_until(lambda: to in browser.read("select"))
    browser.find("select").send_keys(to)
    browser.find("#text").send_keys(text)
    if file:
        browser.find("[type=file]").send_keys(str(file))
    browser.check_layout("compose")
    browser.press("Send", ".message .delivery")


def test_files_are_sent_and_downloaded_and_the_state_follows_the_message(
    laptop: Machine, ann: Machine, browser: Browser, tmp_path: Path
) -> None:
    (file := tmp_path / "prix d'été #1.html").write_text("<script>14</script>")
    write_message(browser, "ann", "The prices.", file)
    assert browser.read(".form-result").splitlines()[0] == "delivered to ann"
    assert browser.read(".message .delivery b") == "delivered"
    [message] = ann("inbox", "--json").json
    ann("message", "reply", message["id"], "Corrected.", "--attach", str(file))
    tick_machines(ann, laptop, rounds=1)
    browser.wait_until(lambda: browser.count(".attachment") == 2)
    assert browser.read(".message .delivery") == "received by ann"
    browser.check_layout("thread")
    download = {"behavior": "allow", "downloadPath": str(tmp_path / "saved")}
    browser.driver.execute_cdp_cmd("Browser.setDownloadBehavior", download)
    browser.find(".message:last-child .attachment a").send_keys("\n")
    browser.wait_until((tmp_path / "saved" / file.name).exists)
    assert (tmp_path / "saved" / file.name).read_text() == file.read_text()
    browser.find("#reply textarea").send_keys("Once more.")
    browser.find("#reply [type=file]").send_keys(str(file))
    browser.press("Send")
    assert [each["name"] for each in ann("inbox", "--json").json[-1]["attachments"]] == [file.name]


def test_typed_reply_stays_with_its_conversation_and_older_messages_are_reached(
    laptop: Machine, ann: Machine, browser: Browser
) -> None:
    with Peer.open(home=str(ann.home), name="ann") as sender:
        [first] = sender.send("kay", "The first one.").ids
        sender.send("kay", [f"Line {number}." for number in range(22)], reply_to=first)
        laptop("tick")
        browser.visit("/messages")
        assert browser.count("main textarea") == 0
        browser.check_layout("messages")
        browser.find("#reply a").send_keys("\n")
        browser.wait_until(lambda: browser.count("#reply textarea"))
        browser.find("#reply textarea").send_keys("Under")
        sender.send("kay", "Another subject.")
        sender.send("kay", "The last one.", reply_to=first)
    laptop("tick")
    browser.wait_until(lambda: "The last one." in browser.read("#thread"))
    browser.find("#reply textarea").send_keys("stood.")
    browser.press("Send")
    reply = ann("inbox", "--json").json[-1]
    assert (reply["text"], reply["thread"]) == ("Understood.", first)
    browser.find("#thread [rel=next]").send_keys("\n")
    browser.wait_until(lambda: "The first one." in browser.read("#thread"))


def test_undo_of_an_interrupted_turn_says_that_its_request_runs_again(browser: Browser) -> None:
    browser.visit("/agents/clerk/undo/1")
    assert "request will" not in browser.text
    browser.visit("/agents/clerk/undo/2")
    assert "Its request will run again when clerk is resumed" in browser.text
    browser.check_layout("undo")
    browser.press("Undo")
    assert "its request will run again" in browser.read(".form-result")
    assert "undone; its request will run again" in browser.read("#change-2")
    assert browser.read(".agent-heading .actions").strip() == "Resume"
    assert browser.read("#chat .delivery") == "received by clerk"
    browser.check_layout("agent")


@pytest.mark.slow
def test_member_of_a_linked_cluster_is_written_to_and_answered(
    laptop: Machine, browser: Browser
) -> None:
    plant = ClusterCli(laptop.base.parent / "plant").create_cluster("plant", "pia")
    link_clusters(laptop, plant)
    tick_machines(laptop, plant)
    write_message(browser, "pia@plant", "Are the valves in?")
    tick_machines(laptop, plant)
    [message] = plant("inbox", "--json").json
    plant("message", "reply", message["id"], "Yes.")
    tick_machines(laptop, plant)
    browser.wait_until(lambda: browser.read(".message .delivery") == "received by pia@plant")
    browser.wait_until(lambda: "Your reply to pia@plant" in browser.text)
    browser.find("#reply textarea").send_keys("Thanks.")
    browser.press("Send")
    tick_machines(laptop, plant)
    assert plant("inbox", "--json").json[-1]["text"] == "Thanks."
    browser.visit("/messages/new")
    assert browser.driver.execute_script(
        "return [...document.querySelectorAll('optgroup option')].map((each) => each.value)"
    ) == ["clerk", "ann", "pia@plant", "all"]
