"""Tests of the built-in health checks: disk space, missed ticks and the check command."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from peer.bus.health import self_checks
from peer.bus.health.self_checks import run_check
from peer.home.config.settings import CheckSettings, Settings
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HomeError
from soma_protocol.health_issues import HealthIssue
from tests.support import homes
from tests.support.network import Network, make_network
from tests.support.polling import pause

MIB = 1 << 20


@pytest.fixture
def network() -> Network:
    return make_network()


@pytest.fixture
def core(network: Network) -> LocalPeer:
    return network.peers["core"]


def configure_checks(peer: LocalPeer, **settings: str | int) -> None:
    """Replace the peer's settings with these `checks.*` values."""
    peer.settings = Settings(checks=CheckSettings(**settings))  # type: ignore[arg-type]


def test_builtin_checks_find_no_issues_on_healthy_peer(core: LocalPeer) -> None:
    self_checks.enable_builtin_checks(core)
    configure_checks(core, disk_warn_percent=0)
    assert [list(check()) for check in core.checks.values()] == [[]]


def test_health_issue_keys_are_prefixed_with_the_name_of_their_check() -> None:
    result = run_check(
        "model", lambda: [HealthIssue("slow", "warn", "x"), HealthIssue("", "critical", "y")]
    )
    assert list(result.issues) == ["model/slow", "model"]
    assert result.is_complete


def test_exception_in_health_check_becomes_an_issue_that_omits_the_exception_text() -> None:

    def check() -> Iterable[HealthIssue]:
        yield HealthIssue("slow", "warn", "x")
        raise RuntimeError("secret /path")

    result = run_check("model", check)
    assert [issue.text for issue in result.issues.values()] == [
        "the health check model failed: raised RuntimeError"
    ]
    assert not result.is_complete
    assert not run_check("model", lambda: [HealthIssue("Slow!", "warn", "x")]).is_complete
    none: list[HealthIssue] | None = None
    assert not run_check("model", lambda: none).is_complete  # type: ignore[arg-type, return-value]


def test_home_directory_error_in_a_health_check_is_raised_to_the_caller() -> None:
    def check() -> Iterable[HealthIssue]:
        raise HomeError("gone")

    with pytest.raises(HomeError):
        run_check("model", check)


def fake_disks(
    monkeypatch: pytest.MonkeyPatch, used: int, free: int, share: tuple[int, int] | None = None
) -> None:
    """Fake the usage of the home's disk and optionally of a separate shared disk, in MiB."""

    def usage(path: str) -> SimpleNamespace:
        sizes = (used, free) if "home" in path or share is None else share
        return SimpleNamespace(used=sizes[0] * MIB, free=sizes[1] * MIB)

    def stat(path: str) -> SimpleNamespace:
        return SimpleNamespace(st_dev=1 if "home" in path or share is None else 2)

    monkeypatch.setattr(self_checks, "shutil", SimpleNamespace(disk_usage=usage))
    monkeypatch.setattr(self_checks, "os", SimpleNamespace(stat=stat))


@pytest.mark.parametrize(
    ("used", "free", "severity"),
    [
        (89_999, 10_001, "warn"),  # The percentage is rounded up, as in df.
        (89_000, 11_000, None),
        (90_000, 10_000, "warn"),
        (96_000, 4_000, "warn"),
        (97_000, 3_000, "critical"),
        (1_000, 99, "critical"),
        (1_000, 100, "warn"),
        (50, 50, None),  # Little free space alone does not make a small disk full.
    ],
)
def test_disk_issue_severity_follows_usage_thresholds(
    core: LocalPeer, monkeypatch: pytest.MonkeyPatch, used: int, free: int, severity: str | None
) -> None:
    core.folder = "/secret/home"
    fake_disks(monkeypatch, used, free)
    issues = self_checks.check_disk_space(core)
    assert [issue.severity for issue in issues] == ([severity] if severity else [])
    for issue in issues:
        assert issue.key == "home"
        assert "home and the shared folder" in issue.text
        assert "secret" not in issue.text, "the published text must not contain a path"
        assert "secret" in issue.remedy


def test_full_shared_disk_is_reported_by_only_one_peer(
    network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_disks(monkeypatch, 10, 10_000, share=(97, 3))
    texts = {}
    for name, peer in network.peers.items():
        (home := tmp_path / f"home-{name}").mkdir()
        peer.folder = str(home)
        peer.identity = replace(peer.identity, share="/drive")
        texts[name] = [issue.text for issue in self_checks.check_disk_space(peer)]
    assert texts == {
        "core": ["the disk of the shared folder is 97 % full, 3 MiB are free"],
        "scout": [],
    }
    with network.peers["scout"].home.transaction():
        homes.set_neighbour_state(network.peers["scout"], "core", "dead")
    scout = network.peers["scout"]
    assert len(self_checks.check_disk_space(scout)) == 1, "the next peer takes over"
    scout.checks = {"disk": lambda: self_checks.check_disk_space(scout)}
    network.tick("scout")
    (stored,) = homes.list_failed_checks(scout)
    assert (stored.subject, stored.item is None) == ("disk/share", False)
    network.run_rounds(2)  # core is alive again.
    assert self_checks.check_disk_space(scout), (
        "scout keeps reporting, or the issue would seem resolved"
    )


def test_disk_check_does_not_wait_for_hung_shared_folder(
    core: LocalPeer, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    core.folder = str(tmp_path)
    configure_checks(core, disk_warn_percent=1)
    monkeypatch.setattr(self_checks, "SHARE_USAGE_TIMEOUT_S", 0.01)
    get_usage = self_checks._get_disk_usage

    def late(path: str) -> object:
        if path != core.folder:
            pause(0.3, "the drive answers late")
        return get_usage(path)

    monkeypatch.setattr(self_checks, "_get_disk_usage", late)
    assert [issue.key for issue in self_checks.check_disk_space(core)] == ["home"]


def test_disk_check_finds_no_issue_if_usage_is_unknown_or_the_check_is_disabled(
    core: LocalPeer, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    core.folder = str(tmp_path / "nowhere")
    assert self_checks.check_disk_space(core) == []
    core.folder = "/home"
    fake_disks(monkeypatch, 0, 0)
    assert self_checks.check_disk_space(core) == []
    fake_disks(monkeypatch, 99, 1)
    configure_checks(core, disk_warn_percent=0)
    assert self_checks.check_disk_space(core) == []
    core.folder = None
    configure_checks(core)
    assert self_checks.check_disk_space(core) == []
