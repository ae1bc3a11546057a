"""Notifications reach local servers through the real Apprise, once each and without secrets."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("peer.coding")

from peer.channels import targets
from peer.channels.scan import is_scan_due
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.engines.sandbox.environment import allowed_environment
from peer.engines.selection.rate_limits import start_cooldown
from peer.home.config import settings
from peer.home.local_peer import LocalPeer
from peer.interfaces.chat.sync import send_test_notification, sync_notifications
from peer.service.tick.runner import run_monitored_tick
from soma_protocol.errors import UsageError
from soma_protocol.messages import Escalation, Question
from tests.support.homes import tasks as homes
from tests.support.peer_cli import make_network
from tests.support.servers.json_server import serve_json
from tests.support.tasks import commands, submit
from tests.support.tasks.cli import open_local_peer
from tests.support.tasks.network import make_governed_network, make_run_rule, start_task

pytestmark = pytest.mark.extensions("coding")

SECRET = "copper-key"


class Service:
    """A server for Apprise's `json://` and `ntfy://` targets."""

    def __init__(self) -> None:
        self.host = ""
        self.status = 200
        self.request_count = 0
        self.texts: list[str] = []

    @property
    def url(self) -> str:
        return f"json://kay:{SECRET}@{self.host}/{SECRET}"

    def respond(self, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        self.request_count += 1
        if self.status == 200:
            self.texts.append(body["message"])
        return self.status, {"error": SECRET}


@pytest.fixture
def service() -> Iterator[Service]:
    fake_service = Service()
    with serve_json(fake_service.respond) as (url, _):
        fake_service.host = url.removeprefix("http://")
        yield fake_service


def set_targets(peer: LocalPeer, *urls: str) -> None:
    peer.settings = settings.build_settings({"notify.urls": " ".join(urls)})


def fail_ready_tasks(peer: LocalPeer) -> None:
    run_slot(peer, 0, lambda *_: AttemptOutcome(error="no disk", is_permanent=True))


def list_failures(peer: LocalPeer) -> list[str]:
    return [
        str(problem.text)
        for problem in homes.list_problems(peer)
        if problem.key.startswith("notification:")
    ]


@pytest.mark.integration
def test_each_thing_that_needs_the_user_is_sent_once(service: Service) -> None:
    """NOTIFY-1."""
    network = make_governed_network()
    core = network.peers["core"]
    set_targets(core, f"ntfy://{service.host}/topic?mode=private")
    asking = start_task(core)
    homes.apply_task_event(core, asking, "asked", core.clock.wall_ms(), question="Tabs?\nSpaces?")
    reviewed = submit.add_task(core, "echo a", options=TaskOptions(review=True))
    run_slot(core, 0, lambda *_: AttemptOutcome(result="a"))
    network.sign_charter(make_run_rule("agent", "approve"))
    network.tick("core")
    submit.add_task(core, "empty the cellar", method="agent")
    start_cooldown(core, "claude", "API Error: 401", 0, "claude /login")
    failed = [submit.add_task(core, f"echo {number}") for number in range(15)]
    fail_ready_tasks(core)

    expected = ["| Spaces?", reviewed.id[:8], "cellar", "/login", *(task.id[:8] for task in failed)]
    sync_notifications(core)
    assert [sum(part in text for text in service.texts) for part in expected] == [1] * 19
    assert len(service.texts) == 19

    network.clock.advance(5_000)
    commands.retry_task(core, failed[0].id)
    fail_ready_tasks(core)
    assert [failed[0].id[:8] in text for text in service.texts[19:]] == [True]


@pytest.mark.integration
def test_unsent_notification_is_reported_and_retried_with_backoff(service: Service) -> None:
    """NOTIFY-1: a broken target does not hold back or repeat the others."""
    network = make_governed_network()
    core = network.peers["core"]
    homes.open_problem(core, "disk", "critical", "the disk is full", "delete something")
    service.status = 503
    with serve_json(lambda _: (200, {})) as (other_url, other_requests):
        set_targets(core, service.url, other_url.replace("http", "json"))
        counts = []
        for _ in range(4):
            sync_notifications(core)
            counts.append(service.request_count)
            network.clock.advance(2_100)
        assert counts == [1, 2, 2, 3]
        [failure] = list_failures(core)
        assert "503" in failure

        service.status = 200
        assert not is_scan_due(core)
        network.clock.advance(6_000)
        assert is_scan_due(core)
        sync_notifications(core)
    assert (len(service.texts), len(other_requests), list_failures(core)) == (1, 1, [])


@pytest.mark.costly
def test_invalid_target_is_reported_until_it_is_removed() -> None:
    core = make_governed_network().peers["core"]
    set_targets(core, "unknown://target")
    submit.add_task(core, "echo a")
    fail_ready_tasks(core)
    assert len(list_failures(core)) == 1
    assert all(send_test_notification(core).values())
    set_targets(core)
    assert is_scan_due(core)
    sync_notifications(core)
    assert (list_failures(core), is_scan_due(core)) == ([], False)


def test_service_that_never_answers_is_abandoned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(targets, "TIMEOUT_S", 1)
    core = make_governed_network().peers["core"]
    arrived = threading.Event()
    release = threading.Event()

    def respond(body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        arrived.set()
        release.wait(100)
        return 200, {}

    with serve_json(respond) as (url, _):
        set_targets(core, url.replace("http", "json") + "?rto=100")
        errors = send_test_notification(core)
        release.set()
        assert arrived.wait(100)
    assert all(errors.values())


def test_untrusted_text_has_no_mentions_markup_or_credentials(service: Service) -> None:
    """NOTIFY-4."""
    network = make_governed_network()
    kay = network.peers["kay"]
    set_targets(kay, service.url)
    hostile = "@everyone <@1> <!here> [a](https://b.c) *d* __e__ ||f|| `g` &lt; #h my_file"
    network.send("core", "kay", Question(text=hostile))
    token = "ghp_" + "aB3d" * 9
    network.send("core", "kay", Question(text=token), encrypt=True)
    sync_notifications(kay)
    network.run_rounds(hours=0.01)
    assert is_scan_due(kay)
    sync_notifications(kay)
    assert len(service.texts) == 2
    output = "\n".join(service.texts)
    assert output.count("my_file") == 1
    assert not re.search(rf"[@<>\[\]*`#]|__|\|\||://|&lt;|{token[4:]}", output)


def test_tick_starts_a_process_only_if_something_changed(
    tmp_path: Path, service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    starts: list[object] = []

    def start(*arguments: object) -> None:
        starts.append(arguments)
        raise OSError

    monkeypatch.setattr("peer.engines.environment.start_user_process", start)
    with open_local_peer(make_network(tmp_path), "core") as core:
        set_targets(core, service.url)
        run_monitored_tick(core)
        sync_notifications(core)
        starts.clear()
        service.request_count = 0
        run_monitored_tick(core)
        assert not starts
        homes.open_problem(core, "disk", "critical", "the disk is full", "delete something")
        run_monitored_tick(core)
    assert (len(starts), service.request_count) == (1, 0)


@pytest.mark.integration
def test_commands_report_failures_without_showing_the_urls(
    tmp_path: Path, service: Service
) -> None:
    """NOTIFY-3."""
    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    cli("config", "test-notification", code=2)
    results = [cli("config", "set", "notify.urls", f"{service.url} {SECRET}", "--json")]
    results.append(cli("config", "test-notification", "--json", code=1))
    assert [row["sent"] for row in results[-1].json] == [True, False]

    service.status = 500
    with open_local_peer(cli, "core") as core:
        homes.open_problem(core, "disk", "critical", "the disk is full", "delete something")
    results += [cli("work"), cli("config", "show"), cli("status", "--json")]
    assert sum(row["kind"] == "notification" for row in results[-1].json["action_items"]) == 2
    results.append(cli.run(["doctor", "--json"]))

    service.status = 200
    cli("config", "set", "notify.urls", service.url)
    cli("config", "test-notification")
    assert sum("the disk is full" in text for text in service.texts) == 1

    (cli.get_peer_dir("core") / "settings.toml").write_text(f'[notify]\nurls = ["{service.url}"]')
    results.append(cli("config", "show", code=2))
    assert SECRET not in str([(result.stdout, result.stderr) for result in results])


def test_urls_in_the_environment_never_reach_a_task() -> None:
    """NOTIFY-3."""
    environment = {"PEER_NOTIFY_URLS": SECRET}
    assert not allowed_environment(environment, ["PEER_*"])
    assert not settings.strip_privileged_variables(environment)


def test_text_that_a_service_always_rejects_does_not_block_later_ones() -> None:
    """NOTIFY-1: an agent chooses the text of its question."""
    network = make_governed_network()
    core = network.peers["core"]
    for question in ("spam?", "more spam?"):
        now_ms = core.clock.wall_ms()
        homes.apply_task_event(core, start_task(core), "asked", now_ms, question=question)
    homes.open_problem(core, "disk", "critical", "the disk is full", "delete something")
    accepted = []

    def respond(body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        if "spam" in body["message"]:
            return 400, {}
        accepted.append(body["message"])
        return 200, {}

    with serve_json(respond) as (url, _):
        set_targets(core, url.replace("http", "json"))
        for _ in range(4):
            sync_notifications(core, retry_now=True)
    assert sum("disk is full" in text for text in accepted) == 1
    assert (sum("peer status" in text for text in accepted), list_failures(core)) == (2, [])


def test_escalation_cannot_pass_for_the_question_of_a_task(service: Service) -> None:
    """The author of an escalation chooses its key."""
    network = make_governed_network()
    network.send("core", "kay", Escalation(key="task_question:abcdefgh", text="help"))
    network.run_rounds(2)
    set_targets(network.peers["kay"], service.url)
    sync_notifications(network.peers["kay"])
    assert ["core: help" in text for text in service.texts] == [True]


@pytest.mark.costly
def test_webhook_gets_the_credentials_in_its_url(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    with serve_json(lambda _: (200, "ok")) as (url, requests):
        cli("config", "set", "notify.urls", url.replace("//", "//kay:a%40b@"))
        cli("config", "test-notification")
    assert requests[0]["headers"]["Authorization"] == "Basic a2F5OmFAYg=="


@pytest.mark.parametrize("name", ["api.url", "providers.local.url", "telegram.url"])
def test_other_url_settings_reject_credentials_without_showing_them(name: str) -> None:
    with pytest.raises(UsageError) as raised:
        settings.parse_setting(name, f"http://kay:{SECRET}@127.0.0.1/")
    assert SECRET not in str(raised.value)
