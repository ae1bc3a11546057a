"""The user hears once that work has stopped, and once that it has resumed."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer import Peer
from peer.channels.stoppage import ALARM_MODULE, TOLD_FILE
from peer.service.tick.agents import tick_with_agents
from soma_protocol.errors import HomeError
from tests.support.agent_machines import Machine, create_laptop
from tests.support.daemon_process import DaemonProcess, start_daemon
from tests.support.notified_shop import NotifiedShop, shop
from tests.support.polling import wait_until
from tests.support.processes import end_processes, find_processes
from tests.support.servers.json_server import serve_json

__all__ = ["shop", "start_daemon"]

pytestmark = pytest.mark.integration

STOPPED = "! Work has stopped on kay"
RESUMED = "Work has resumed on kay."
slow_case = partial(pytest.param, marks=pytest.mark.slow)


class Laptop:
    """A machine whose webhook has had one successful tick."""

    def __init__(self, cli: Machine, url: str, requests: list[dict[str, str]]) -> None:
        self.cli = cli
        self.requests = requests
        [self.folder] = cli.home.glob("peers/kay.*")
        cli("config", "set", "notify.urls", url)
        cli("tick")

    def list_headlines(self) -> list[str]:
        return [request["text"].partition(":")[0] for request in self.requests]

    def wait_for_end(self) -> list[str]:
        wait_until(lambda: RESUMED in self.list_headlines())
        wait_until(lambda: not find_processes(ALARM_MODULE, self.folder))
        return self.list_headlines()


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Laptop]:
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    monkeypatch.setattr("peer.service.tick.channels._start_module", lambda *_: None)
    with serve_json(lambda _: (200, {})) as (url, requests):
        yield Laptop(create_laptop(tmp_path, monkeypatch), url, requests)


@contextmanager
def replaced(path: Path, content: str | None = None) -> Iterator[None]:
    """Take a file or a directory away, and put a text in its place if one is given."""
    away = path.rename(path.with_name("away"))
    if content is not None:
        path.touch(0o600)
        path.write_text(content)
    yield
    away.replace(path)


@pytest.mark.parametrize(
    "name", ["share", "settings.toml", *map(slow_case, ["home.db", "identity.json"])]
)
def test_each_broken_part_is_reported_once_and_so_is_its_repair(laptop: Laptop, name: str) -> None:
    """NOTIFY-14."""
    is_share = name == "share"
    with replaced(laptop.cli.share) if is_share else replaced(laptop.folder / name, "[" * 200):
        for _ in range(2):
            assert laptop.cli.run(["tick", "--all"]).exit_code
            wait_until(laptop.list_headlines)
    laptop.cli("tick", "--all")
    assert laptop.wait_for_end() == [STOPPED, RESUMED]
    assert not (laptop.folder / TOLD_FILE).exists()


def test_crash_is_reported_without_its_text_and_its_end_survives_a_reboot(
    laptop: Laptop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """NOTIFY-14."""
    with monkeypatch.context() as patch, Peer.open(home=str(laptop.cli.home)) as peer:
        crash = Mock(side_effect=ValueError("words of a stranger"))
        patch.setattr("peer.service.tick.phases.receive_items", crash)
        with pytest.raises(ValueError, match="stranger"):
            peer.tick()
    wait_until((laptop.folder / TOLD_FILE).exists)
    end_processes(lambda: find_processes(ALARM_MODULE, laptop.folder))
    laptop.cli("tick")
    assert laptop.wait_for_end() == [STOPPED, RESUMED]
    assert "stranger" not in laptop.requests[0]["text"]


@pytest.mark.slow
def test_tick_that_hangs_is_reported_while_it_does(
    laptop: Laptop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """NOTIFY-14."""
    monkeypatch.setattr("peer.service.tick.failures.STALL_S", 0)
    monkeypatch.setattr(
        "peer.service.tick.phases.run_self_checks", lambda *_: wait_until(laptop.list_headlines)
    )
    laptop.cli("tick")
    assert laptop.wait_for_end() == [STOPPED, RESUMED]


@pytest.mark.slow
def test_service_reports_a_lost_folder_and_its_return(
    laptop: Laptop, start_daemon: Callable[..., DaemonProcess]
) -> None:
    """NOTIFY-14."""
    daemon = start_daemon(laptop.cli, "--cron", "1m").wait_until_ready()
    with replaced(laptop.cli.share):
        wait_until(laptop.list_headlines, timeout_s=120)
    wait_until(lambda: RESUMED in laptop.list_headlines(), timeout_s=120)
    assert laptop.wait_for_end() == [STOPPED, RESUMED]
    daemon.stop()


@pytest.mark.parametrize("left", [slow_case(None), slow_case(""), ".DS_Store"])
def test_agent_waits_for_its_directory_and_keeps_its_copy(
    shop: NotifiedShop, left: str | None
) -> None:
    """NOTIFY-15, CAUSE-5."""
    shop.tick()
    commit = shop.copy.commit
    with replaced(shop.directory):
        if left is not None:
            shop.directory.mkdir()
        if left:
            (shop.directory / left).touch()
        Peer.from_local(shop.kay).send("clerk", "Go.")
        shop.clock.advance(3_600_000)
        shop.run(minutes=4)
        assert shop.server.take_turn("clerk") == []
        assert [path.name for path in shop.directory.glob("*")] == ([left] if left else [])
        assert shop.copy.commit == commit
        shutil.rmtree(shop.directory, ignore_errors=True)
    shop.run(minutes=4)
    [stop, resumption] = [text for _, text in shop.sent]
    assert "clerk takes no turns: its directory" in stop
    assert resumption == "clerk works again."
    assert shop.server.take_turn("clerk") == ["Go."]


def test_failing_tick_of_one_agent_is_reported_with_its_end(
    shop: NotifiedShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """NOTIFY-15."""
    with monkeypatch.context() as patch:
        locked = Mock(side_effect=HomeError("the database is locked"))
        patch.setattr("peer.agents.runner.launcher.update_agent", locked)
        for _ in range(2):
            tick_with_agents(shop.host)
            shop.scan(shop.host)
    tick_with_agents(shop.host)
    shop.scan(shop.host)
    assert [text.splitlines()[0] for _, text in shop.sent] == [
        "! clerk takes no turns: its tick fails: the database is locked",
        "clerk works again.",
    ]


@pytest.mark.slow
def test_halt_is_reported_only_to_a_user_who_is_no_steward(shop: NotifiedShop) -> None:
    """NOTIFY-15."""
    colleague = shop.laptop.invite("ben")
    colleague.add_agent("helper")
    with colleague.open("helper") as helper:
        fingerprint = Peer.from_local(helper).fingerprint
    shop.laptop("member", "admit", "helper", "--fingerprint", fingerprint)
    colleague("config", "set", "notify.urls", shop.url)
    peers = [shop.open(colleague, name) for name in ("ben", "helper")]
    shop.run(*peers)
    for command in ("halt", "resume"):
        shop.laptop(command)
        shop.run(shop.host, shop.agent, shop.kay, *peers, minutes=4)
    for peer in peers:
        peer.home.close()
    assert shop.list_senders("halted") == shop.list_senders("works again") == ["ben"]
