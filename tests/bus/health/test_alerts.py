"""Tests of when a peer publishes its health issues and how other peers show them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from peer.bus.health import alerts
from peer.interfaces.views.action_items import list_action_items
from peer.membership.stewards.halts import sign_halt
from peer.trust.approvals.mailbox import list_signed_approvals
from soma_protocol import canonical
from soma_protocol.governance.documents import Rule
from soma_protocol.health_issues import MAX_ALERTS, HealthIssue
from soma_protocol.messages import Alert, Note
from tests.simulation.simulator.drive import Killed
from tests.support import homes
from tests.support.network import Network, make_network

SLOW = HealthIssue("slow", "warn", "answers take 40 s")
GONE = HealthIssue("slow", "critical", "no response")


class CheckHarness:
    """A network in which `core` has one health check, which returns `issues`."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.issues: list[HealthIssue] = []
        network.peers["core"].checks = {"model": self.check}

    def check(self) -> Iterator[HealthIssue]:
        yield from self.issues

    def run_rounds(self, count: int, *issues: HealthIssue, hours: float = 6) -> None:
        """Tick all peers `count` times while the check returns these issues."""
        self.issues = list(issues)
        self.network.run_rounds(count, hours=hours)

    @property
    def alerts(self) -> list[dict[str, Any]]:
        """The alerts that `core` has published, oldest first."""
        alerts = homes.list_written(self.network.peers["core"], "alert")
        return [{**canonical.decode(message.data), "id": message.id} for message in alerts]

    @property
    def severities(self) -> list[str]:
        """The severities of the published alerts."""
        return [alert["body"].get("severity", "warn") for alert in self.alerts]

    def list_problems(self, name: str = "scout") -> list[tuple[str, str]]:
        """Return the level and text of each problem that a peer shows."""
        return [
            (problem.severity, problem.text)
            for problem in list_action_items(self.network.peers[name])
        ]


@pytest.fixture
def harness() -> CheckHarness:
    return CheckHarness(make_network())


def test_health_issue_is_published_once_and_shown_as_problem(harness: CheckHarness) -> None:
    """AUTO-1."""
    harness.run_rounds(3, SLOW)
    (alert,) = harness.alerts
    assert (alert["auto"], alert.get("depth", 0), alert.get("re")) == (True, 0, None)
    assert alert["body"] == {"severity": "warn", "text": SLOW.text}
    assert harness.list_problems("core") == [("warn", SLOW.text)]
    assert harness.list_problems() == [("warn", f"core@lab.eu: {SLOW.text}")]
    assert harness.network.messages("scout") == []
    assert harness.network.record_round_writes() == []


def test_worsened_health_issue_is_published_and_replaces_the_earlier_problem(
    harness: CheckHarness,
) -> None:
    """An improvement is not published immediately (CHECK-7)."""
    harness.run_rounds(1, SLOW)
    harness.run_rounds(1, GONE)
    harness.run_rounds(1, SLOW)
    harness.run_rounds(1, GONE)
    first, worse = harness.alerts
    assert (worse["re"], worse["thread"]) == (first["id"], first["id"])
    assert harness.severities == ["warn", "critical"]
    assert harness.list_problems() == [("critical", f"core@lab.eu: {GONE.text}")]
    assert harness.list_problems("core") == [("critical", GONE.text)]


@pytest.mark.integration
def test_persistent_health_issue_is_republished_daily_up_to_a_maximum_count(
    harness: CheckHarness,
) -> None:
    """The local problem stays for as long as the issue lasts (CHECK-7)."""
    harness.run_rounds(5, SLOW)
    assert len(harness.alerts) == 2, "at once, and after a day"
    harness.run_rounds(4 * 9, GONE)
    assert len(harness.alerts) == MAX_ALERTS
    assert {alert["re"] for alert in harness.alerts[1:]} == {harness.alerts[0]["id"]}
    assert len(harness.list_problems()) == len(harness.list_problems("core")) == 1
    harness.run_rounds(4 * 70, SLOW)
    assert len(harness.alerts) == MAX_ALERTS
    assert harness.list_problems("core") == [("warn", SLOW.text)], "however long it lasts"


@pytest.mark.costly
def test_resolved_health_issue_clears_problems_on_all_peers(harness: CheckHarness) -> None:
    """CHECK-7."""
    harness.run_rounds(6, SLOW)
    harness.run_rounds(1, GONE)
    harness.run_rounds(2)
    resolution = harness.alerts[-1]
    assert (resolution["re"], resolution["body"]["severity"]) == (harness.alerts[0]["id"], "info")
    assert resolution["body"]["text"] == f"resolved: {GONE.text}"
    assert harness.list_problems() == harness.list_problems("core") == []
    count = len(harness.alerts)
    harness.run_rounds(9)
    assert len(harness.alerts) == count, "the resolution is published once"
    harness.run_rounds(1, SLOW)
    assert "re" not in harness.alerts[-1], "a recurrence starts a new thread"


@pytest.mark.integration
def test_health_issue_that_recurs_within_an_hour_is_not_republished(harness: CheckHarness) -> None:
    for _ in range(12):
        harness.run_rounds(3, SLOW, hours=1 / 6)
        harness.run_rounds(5, hours=1 / 6)
    assert harness.severities == ["warn"]
    harness.run_rounds(1, SLOW, hours=1 / 6)
    harness.run_rounds(6, hours=1 / 6)
    assert harness.severities == ["warn", "info"]


def test_each_health_issue_gets_its_own_problem(harness: CheckHarness) -> None:
    harness.run_rounds(2, SLOW, HealthIssue("disk", "critical", "no room"))
    assert harness.list_problems() == [
        ("critical", "core@lab.eu: no room"),
        ("warn", f"core@lab.eu: {SLOW.text}"),
    ]
    harness.run_rounds(2, SLOW)
    assert harness.list_problems() == [("warn", f"core@lab.eu: {SLOW.text}")]


def test_reworded_health_issue_updates_the_local_problem_without_a_new_alert(
    harness: CheckHarness,
) -> None:
    for step in range(4):
        harness.run_rounds(1, HealthIssue("disk", "warn", f"{90 + step} % full"))
    assert len(harness.alerts) == 1
    assert harness.list_problems("core") == [("warn", "93 % full")]


def test_halted_peer_publishes_alert_only_after_resume(harness: CheckHarness) -> None:
    """CHECK-5."""
    sign_halt(harness.network.signing, harness.network.peers["core"].address, "a look inside")
    harness.run_rounds(3, SLOW)
    assert harness.alerts == []
    harness.network.resume_all()
    harness.run_rounds(2, SLOW)
    assert harness.severities == ["warn"]


@pytest.mark.integration
def test_alert_blocked_by_policy_goes_to_the_steward_without_an_approval_request() -> None:
    """CHECK-5, BOX-4."""
    for verdict in ("approve", "forbidden"):
        harness = CheckHarness(make_network("core", "scout"))
        harness.network.add_mailboxes("kay")
        harness.network.sign_charter(Rule(effect="publish", kind="alert", verdict=verdict))
        harness.network.run_rounds(2)
        harness.run_rounds(3, SLOW)
        assert harness.alerts == []
        assert list_signed_approvals(harness.network.peers["core"]) == []
        assert harness.list_problems("core") == [("critical", SLOW.text)]
        assert harness.list_problems() == []
        assert [text for _, text in harness.list_problems("kay")] == [f"core: {SLOW.text}"]
        harness.run_rounds(2)
        assert harness.list_problems("core") == harness.list_problems("kay") == []


@pytest.mark.integration
def test_health_issue_is_resolved_only_locally_if_policy_now_forbids_alerts() -> None:
    harness = CheckHarness(make_network())
    harness.run_rounds(1, SLOW)
    harness.network.sign_charter(Rule(effect="publish", kind="alert", verdict="forbidden"))
    harness.run_rounds(1, SLOW)
    harness.run_rounds(2)
    assert harness.severities == ["warn"]
    assert harness.list_problems("core") == []
    assert not homes.list_failed_checks(harness.network.peers["core"])


def test_health_issue_on_a_stewards_own_peer_is_shown_locally_but_not_broadcast() -> None:
    network = make_network()
    network.add_mailboxes("kay")
    network.run_rounds()
    issues = [SLOW]
    network.peers["kay"].checks = {"model": lambda: issues}
    network.run_rounds(2)
    assert [problem.text for problem in homes.list_problems(network.peers["kay"])] == [SLOW.text]
    assert network.problem_keys("scout") == []
    issues.clear()
    network.run_rounds(2)
    assert network.problem_keys("kay") == []


def test_crashing_health_check_is_reported_and_keeps_its_earlier_issues_open(
    harness: CheckHarness,
) -> None:
    harness.run_rounds(1, SLOW)
    core = harness.network.peers["core"]
    core.checks = {"model": lambda: 1 // 0}  # type: ignore[dict-item, return-value]
    harness.network.run_rounds(3)
    assert [text for _, text in harness.list_problems("core")] == [
        SLOW.text,
        "the health check model failed: raised ZeroDivisionError",
    ]
    core.checks = {"model": harness.check}
    harness.run_rounds(1)
    assert harness.list_problems("core") == []
    assert harness.severities == ["warn", "warn", "info", "info"]


def test_issue_from_a_health_check_that_is_no_longer_registered_stays_open_three_days(
    harness: CheckHarness,
) -> None:
    """A scheduled tick does not have the checks that an agent's program registered."""
    harness.run_rounds(1, SLOW)
    harness.network.peers["core"].checks = {}
    harness.network.run_rounds(11)
    assert harness.severities == ["warn"]
    harness.network.run_rounds(3)
    assert harness.severities == ["warn", "info"], "the issue expires after three days"


def test_long_running_process_runs_health_checks_at_most_once_a_minute(
    harness: CheckHarness,
) -> None:
    calls: list[int] = []
    core = harness.network.peers["core"]

    def check() -> list[HealthIssue]:
        calls.append(1)
        return []

    core.checks = {"model": check}
    for _ in range(7):
        harness.network.clock.advance(alerts.MIN_CHECK_INTERVAL_MS // 3)
        harness.network.tick("core")
    assert len(calls) == 3


def test_ticks_without_health_checks_write_no_issues_or_problems() -> None:
    network = make_network()
    before = homes.get_change_stamp(network.peers["core"], "problem")
    network.run_rounds(3)
    assert homes.get_change_stamp(network.peers["core"], "problem") == before


@pytest.mark.integration
def test_alert_is_published_once_despite_crash_at_any_step() -> None:
    """The alert and its record are written in one transaction."""
    before = make_network()
    step = 0
    died = True
    while died:
        step += 1
        harness = CheckHarness(before.copy(homes.CrashingDatabase))
        harness.issues = [SLOW]
        database = homes.schedule_crash(harness.network.peers["core"], step)
        died = False
        try:
            harness.network.tick("core")
        except Killed:
            died = True
        database.crash_at = 0
        harness.network.restart("core").checks = {"model": harness.check}
        harness.network.run_rounds(2)
        assert harness.severities == ["warn"], step
        assert len(harness.list_problems()) == 1
    assert step > 8, "the crash was injected at many steps"


def test_resolution_clears_a_repeated_alert_even_if_the_original_alert_never_arrived() -> None:
    """A repeated alert is keyed by the original one, even if that never arrived (CHECK-7)."""
    network = make_network()
    first = "a" * 26
    network.send("core", "all", Alert(text="again"), re=first, thread=first)
    network.run_rounds()
    assert network.problem_keys("scout") == [f"message:core@lab.eu:{first}"]
    network.send("core", "all", Alert(text="over", severity="info"), re=first, thread=first)
    network.send("core", "all", Alert(text="over", severity="info"), re="b" * 26, thread="b" * 26)
    network.run_rounds()
    assert network.problem_keys("scout") == []


@pytest.mark.parametrize(("resolver", "problem_count"), [("core", 0), ("smith", 1)])
def test_resolution_that_overtakes_its_alert_clears_it_only_if_the_author_sent_it(
    resolver: str, problem_count: int
) -> None:
    """CHECK-7."""
    network = make_network("core", "scout", "smith")
    network.run_rounds()
    (first,) = network.send("core", "all", Alert(text="my disk")).ids
    for path in network.list_files("peers/core/outbox/feed"):
        network.memory.remove(path)
    network.send(resolver, "scout", Alert(text="over", severity="info"), re=first, thread=first)
    network.tick("scout")
    assert network.processed("scout") == [f"{resolver}: over"]
    network.run_rounds(3)
    assert "core: my disk" in network.processed("scout")
    assert len(network.problem_keys("scout")) == problem_count


def test_peer_cannot_update_or_resolve_another_peers_alert() -> None:
    """Two alerts that reply to one message also remain separate problems (CHECK-7)."""
    network = make_network("core", "scout", "smith")
    network.send("core", "all", Alert(text="my disk", severity="critical"))
    network.run_rounds()
    (problem_key,) = network.problem_keys("scout")
    alert_id = problem_key.rpartition(":")[2]
    network.send("smith", "all", Alert(text="mine as well"), re=alert_id, thread=alert_id)
    network.send("smith", "all", Alert(text="over", severity="info"), re=alert_id, thread=alert_id)
    message = network.send("scout", "smith", Note(text="how are you?")).ids[0]
    network.run_rounds()
    for text in ("my fan", "my lamp"):
        network.send("smith", "scout", Alert(text=text), re=message, thread=message)
    network.run_rounds()
    problems = {
        (problem.severity, problem.text) for problem in homes.list_problems(network.peers["scout"])
    }
    assert problems == {
        ("critical", "core@lab.eu: my disk"),
        ("warn", "smith@lab.eu: mine as well"),
        ("warn", "smith@lab.eu: my fan"),
        ("warn", "smith@lab.eu: my lamp"),
    }
