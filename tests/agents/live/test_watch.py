"""A chat follows an agent's turns from the agent's machine or from another."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer, Turn
from peer.agents.live.presence import is_watched, list_shown
from peer.agents.live.steps import StepReporter
from peer.agents.runner import launcher, lifecycle
from peer.agents.runner.launcher import start_turn
from peer.agents.turns.store import TurnResult
from peer.agents.watch import AgentWatch, LiveState, Step, describe_delivery
from soma_protocol import limits
from soma_protocol.records import replace
from tests.agents.replication.conftest import shop
from tests.support.copies import Shop
from tests.support.polling import wait_until
from tests.support.servers.json_server import serve_json

__all__ = ["shop"]
pytestmark = pytest.mark.integration
on_each_machine = pytest.mark.parametrize("machine", ["host", "kay"])


def make_reporter(shop: Shop) -> StepReporter:
    folder = launcher.get_turn_folder(shop.agent.folder or "", 1)
    Path(folder).mkdir(parents=True)
    return StepReporter(shop.agent, shop.host, folder)


def begin_turn(shop: Shop) -> StepReporter:
    Peer.from_local(shop.host).send("clerk", "Count.", kind="question")
    shop.tick(shop.agent)
    assert lifecycle.begin_turn(shop.agent)
    return make_reporter(shop)


def report(shop: Shop, reporter: StepReporter, *lines: str) -> None:
    for line in lines:
        reporter.add("output", line)
    shop.clock.advance(1_000)
    reporter.publish()


@on_each_machine
def test_steps_arrive_once_masked_and_bounded(shop: Shop, machine: str) -> None:
    """LIVE-3, FORMAT-53."""
    host = getattr(shop, machine)
    (shop.directory / ".env").write_text("SHOP_TOKEN=walnut-7391-quince\n")
    key = [f"-----{word} PRIVATE KEY-----" for word in ("BEGIN", "END")]
    reporter = make_reporter(shop)

    def take_turn(turn: Turn) -> str:
        turn.send("server", "Half done.")
        report(shop, reporter, "one")
        state = watch.poll()
        assert (state.turn, [step.kind for step in state.steps]) == (1, ["output", "message"])
        assert describe_delivery(host, "clerk") == "waits"
        report(shop, reporter, f"{'.' * 290} walnut-7391-quince", key[0], "walnut" * 9, key[1])
        assert ["walnut" in step.text for step in watch.poll().steps] == [False] * 4
        report(shop, reporter, *["語" * 400] * 500)
        gap, *steps = watch.poll().steps
        assert (gap.kind, int(gap.text.split()[0]) + len(steps)) == ("gap", 500)
        assert len(steps) <= limits.steps_max
        reporter.add("output", "last")
        reporter.publish(is_last=True)
        return "Done."

    with AgentWatch(host, "clerk") as watch:
        shop.ask("Count.", take_turn)
        assert watch.poll()[:2] == (None, ((1, "output", "last"),))
        assert describe_delivery(host, "clerk") == "starts"
    with AgentWatch(host, "clerk") as watch:
        assert watch.poll() == LiveState()


@on_each_machine
def test_growing_draft_never_shows_a_part_of_a_secret(shop: Shop, machine: str) -> None:
    """LIVE-3."""
    (shop.directory / ".env").write_text('SHOP_PASSWORD="QX7391 ZK4820 JW5516"\n')
    text = f"use QX7391 ZK4820 JW5516 or ghp_{'Zq7Xw3' * 6} for it "
    with AgentWatch(getattr(shop, machine), "clerk") as watch:
        reporter = begin_turn(shop)
        for length in (7, 11, 20, 25, 40, len(text)):
            reporter.draft = text[:length]
            report(shop, reporter)
            draft = watch.poll().draft
            assert draft.startswith("use")
            assert not set(draft) & set("QXZJ")
        assert draft.endswith("for it")
        reporter.publish(is_last=True)
        shop.clock.advance(1_000)
        assert not watch.poll().draft


@on_each_machine
def test_killed_chat_expires_and_keeps_its_shown_ids(shop: Shop, machine: str) -> None:
    """LIVE-2."""
    host = getattr(shop, machine)
    with AgentWatch(host, "clerk") as first:
        first.mark_shown(["a"])
        with AgentWatch(host, "clerk") as second:
            second.mark_shown(["b"])
        assert is_watched(shop.agent)
        shop.clock.advance(60_000)
        assert not is_watched(shop.agent)
        first.poll()
        assert is_watched(shop.agent)
    assert (is_watched(shop.agent), list_shown(shop.agent)) == (False, {"a", "b"})


def test_folder_has_encrypted_steps_only_around_a_watched_turn(shop: Shop) -> None:
    """LIVE-2, LIVE-3."""
    path = shop.outgoing / "steps"
    with AgentWatch(shop.kay, "clerk"):
        reporter = begin_turn(shop)
    report(shop, reporter, "forty kettles")
    assert not path.exists()
    with AgentWatch(shop.kay, "clerk") as watch:
        report(shop, reporter)
        shop.tick()
        assert b"kettles" not in path.read_bytes()
        assert watch.poll()[:2] == (1, ((1, "output", "forty kettles"),))
        lifecycle.end_turn(shop.agent, 1, TurnResult(error="killed"))
        shop.clock.advance(60_000)
        assert watch.poll().turn is None
    shop.tick()
    assert not path.exists()


def test_forged_damaged_and_replayed_files_are_ignored(shop: Shop) -> None:
    """LIVE-1."""
    with AgentWatch(replace(shop.kay, signer=shop.host.signer), "clerk"):
        assert not is_watched(shop.agent)
    path = shop.outgoing / "steps"
    with AgentWatch(shop.kay, "clerk") as watch:
        reporter = begin_turn(shop)
        report(shop, reporter, "one")
        old = path.read_bytes()
        shop.clock.advance(1_000)
        reporter.publish(is_last=True)
        assert len(watch.poll().steps) == 1
        reflected = Path(shop.laptop.share, "peers/kay/copies/clerk/clerk/watch").read_bytes()
        for data in (old, old[:-1], b"x", reflected, bytes(100_000)):
            path.write_bytes(data)
            shop.clock.advance(1_000)
            assert watch.poll() == LiveState()


@pytest.mark.posix
def test_other_machine_sees_the_output_and_calls_of_a_running_command(shop: Shop) -> None:
    command = (
        "echo begun; peer call shop GET /stock; until [ -e go ]; do sleep 0.1; done; echo over"
    )
    steps: list[Step] = []

    def has_step(text: str) -> bool:
        steps.extend(watch.poll().steps)
        return any(step.text == text for step in steps)

    with serve_json(lambda request: (200, "full")) as (url, _), shop.laptop.open("kay") as kay:
        definition = f'run = "{command}"\n[connections.shop]\nurl = "{url}"\n'
        (shop.directory / "agent.toml").write_text(definition)
        shop.server("agent", "add", "clerk", str(shop.directory), "--yes")
        shop.server("send", "clerk", "Count.", "--kind", "question")
        shop.server("tick")
        with AgentWatch(kay, "clerk") as watch, shop.server.open("clerk") as agent:
            start_turn(agent)
            wait_until(lambda: has_step("GET /stock on shop"))
            (shop.directory / "go").touch()
            wait_until(lambda: has_step("over"))
            wait_until(lambda: watch.poll().turn is None)
    assert steps[0] == (1, "output", "begun")


def test_draft_with_half_of_a_character_does_not_end_the_turn(shop: Shop) -> None:
    """LIVE-3."""
    with AgentWatch(shop.host, "clerk") as watch:
        reporter = begin_turn(shop)
        reporter.draft = "Thanks \ud83d"
        report(shop, reporter)
        assert watch.poll().draft.startswith("Thanks")
