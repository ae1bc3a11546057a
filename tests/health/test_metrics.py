"""Tests of the metrics against Prometheus's parser and naming conventions."""

from __future__ import annotations

import math
import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from peer.core.config.settings import MetricsSettings, Settings
from peer.core.local_peer import LocalPeer
from peer.health import metrics
from peer.health.log import read_recent_entries
from peer.tick.runner import run_monitored_tick
from soma_protocol.errors import ShareUnavailableError
from tests.support.faulty_share import Fault
from tests.support.network import FIVE_PEERS, FolderNetwork, Network

# These follow https://prometheus.io/docs/practices/naming/ and `promtool check metrics`.
NAME = re.compile(r"soma_peer_[a-z][a-z0-9]*(_[a-z0-9]+)*\Z")
NO_BASE_UNIT = re.compile(
    r"_(ms|milliseconds|minutes|hours|days|kb|kilobytes|mb|megabytes|bits|percent)(_|$)"
)
TYPES_IN_NAMES = re.compile(r"_(gauge|counter|summary|histogram|untyped)(_|$)")
RESERVED = re.compile(r"_(count|sum|bucket|info)$")


def render_metrics(peer: LocalPeer) -> str:
    return metrics.format_metrics(peer, metrics.collect_metrics(peer))


def parse_samples(text: str) -> dict[tuple[str, frozenset[str]], float]:
    """Return each sample's value by name and label values, ignoring `peer` and `network`."""
    samples = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            label_values = {v for k, v in sample.labels.items() if k not in ("peer", "network")}
            key = (sample.name.removeprefix("soma_peer_"), frozenset(label_values))
            assert key not in samples, "two samples with the same labels"
            samples[key] = sample.value
    return samples


def get_sample(text: str, name: str, *label_values: str) -> float:
    return parse_samples(text)[name, frozenset(label_values)]


@pytest.fixture
def network() -> Network:
    return Network(FIVE_PEERS)


def assert_valid_metrics(text: str) -> None:
    """Assert that metrics follow the exposition format and the naming conventions."""
    families = list(text_string_to_metric_families(text))
    assert len(families) > 20
    # The parser is lenient, so check these rules separately.
    help_lines = re.findall(r"^# HELP (\S+) (.+)$", text, re.MULTILINE)
    type_lines = re.findall(r"^# TYPE (\S+) (counter|gauge)$", text, re.MULTILINE)
    assert [name for name, _ in help_lines] == [name for name, _ in type_lines]
    assert len({name for name, _ in type_lines}) == len(type_lines)
    assert all(help_text.endswith((".", "1.")) for _, help_text in help_lines)
    kinds = dict(type_lines)
    for name, kind in kinds.items():
        assert NAME.match(name), name
        assert not NO_BASE_UNIT.search(name), name
        assert not TYPES_IN_NAMES.search(name), name
        assert (kind == "counter") == name.endswith("_total"), name
        assert not RESERVED.search(name) or name == "soma_peer_build_info", name
    for family in families:
        for sample in family.samples:
            assert {"peer", "network"} <= sample.labels.keys()
            assert all(re.fullmatch(r"[a-z_]+", key) for key in sample.labels)
            assert math.isfinite(sample.value)
            assert not sample.name.endswith("_total") or sample.value >= 0
    assert text.endswith("\n")


def test_metrics_are_valid_before_and_after_first_tick(network: Network) -> None:
    core = network.peers["core"]
    before = render_metrics(core)
    assert_valid_metrics(before)
    assert "last_tick_timestamp" not in {name for name, _ in parse_samples(before)}
    assert get_sample(before, "ticks_total", "ok") == 0
    run_monitored_tick(core)
    after = render_metrics(core)
    assert_valid_metrics(after)
    assert get_sample(after, "ticks_total", "ok") == 1
    assert get_sample(after, "last_tick_timestamp_seconds") == network.clock.wall_ms() / 1000
    assert get_sample(after, "last_tick_success") == 1
    assert get_sample(after, "admitted") == 1


def test_metrics_validator_rejects_malformed_text() -> None:
    for bad in ("# TYPE soma_peer_x counter\nsoma_peer_x 1\n", "soma_peer_x{a=} 1\n"):
        with pytest.raises((AssertionError, ValueError)):
            assert_valid_metrics(bad)


def test_counters_and_gauges_track_message_delivery(network: Network) -> None:
    core = network.peers["core"]
    librarian = network.peers["librarian"]
    network.run_rounds(1)
    network.send("core", "librarian", "one")
    text = render_metrics(core)
    assert get_sample(text, "outbox_messages", "delivered") == 1
    assert get_sample(text, "pages_built_total", "messages") == 1
    run_monitored_tick(librarian)
    recipient_text = render_metrics(librarian)
    assert get_sample(recipient_text, "items_received_total") == 1
    assert get_sample(recipient_text, "items_processed_total") == 1
    assert get_sample(recipient_text, "unread_messages") == 1
    assert get_sample(recipient_text, "unprocessed_items") == 0
    run_monitored_tick(librarian)
    assert get_sample(render_metrics(librarian), "items_received_total") == 1
    assert get_sample(render_metrics(librarian), "ticks_total", "ok") == 2
    run_monitored_tick(core)
    assert get_sample(render_metrics(core), "outbox_messages", "delivered") == 0
    assert get_sample(render_metrics(core), "neighbours", "alive") == 4


def test_metrics_count_failed_tick_and_its_partial_work(network: Network) -> None:
    network.run_rounds(1)
    network.send("core", "librarian", "one")
    librarian = network.peers["librarian"]
    gone = Fault(name="unavailable", op="place", path="*/heartbeat.json")
    with pytest.raises(ShareUnavailableError), network.inject_faults("librarian", gone):
        run_monitored_tick(librarian)
    text = render_metrics(librarian)
    assert get_sample(text, "last_tick_success") == 0
    assert get_sample(text, "ticks_total", "failed") == 1
    assert get_sample(text, "items_received_total") == 1


def test_metric_label_values_are_escaped(network: Network) -> None:
    family = metrics.MetricFamily("x", "gauge", "An x.", [({"state": 'a"b\\c\nd'}, 1)])
    text = metrics.format_metrics(network.peers["core"], [family])
    assert get_sample(text, "x", 'a"b\\c\nd') == 1


@pytest.fixture
def folder_network(tmp_path: Path) -> Iterator[FolderNetwork]:
    created = FolderNetwork(tmp_path)
    yield created
    created.close()


def with_textfile(peer: LocalPeer, path: Path | str) -> LocalPeer:
    peer.settings = Settings(metrics=MetricsSettings(textfile=str(path)))
    return peer


def test_tick_writes_world_readable_metrics_textfile(
    folder_network: FolderNetwork, tmp_path: Path
) -> None:
    core = with_textfile(folder_network.peers["core"], tmp_path / "core.prom")
    before = os.umask(0o077)
    try:
        run_monitored_tick(core)
        first = (tmp_path / "core.prom").read_text()
        run_monitored_tick(core)
    finally:
        os.umask(before)
    assert_valid_metrics(first)
    assert stat.S_IMODE((tmp_path / "core.prom").stat().st_mode) == 0o644
    assert get_sample((tmp_path / "core.prom").read_text(), "ticks_total", "ok") == 2
    assert get_sample(first, "home_size_bytes") > 100_000
    assert not [file.name for file in tmp_path.iterdir() if file.name.endswith(".new")]


def test_metrics_directory_gets_one_file_per_identity(
    folder_network: FolderNetwork, tmp_path: Path
) -> None:
    (tmp_path / "collected").mkdir()
    for peer in folder_network.peers.values():
        run_monitored_tick(with_textfile(peer, tmp_path / "collected"))
    files = sorted((tmp_path / "collected").iterdir())
    assert [file.name.partition(".")[0] for file in files] == ["soma-core", "soma-scout"]
    assert all(file.suffix == ".prom" for file in files)
    owners = [set(re.findall(r'peer="([^"]+)"', file.read_text())) for file in files]
    assert owners == [{"core@lab.eu"}, {"scout@lab.eu"}]


def test_relative_metrics_file_path_is_resolved_against_the_peers_directory(
    folder_network: FolderNetwork,
) -> None:
    run_monitored_tick(with_textfile(folder_network.peers["core"], "core.prom"))
    assert (Path(folder_network.folder("core")) / "core.prom").exists()


class Crash(BaseException):
    """A simulated process crash."""


@pytest.mark.parametrize("step", ["open", "write", "fsync", "replace"])
def test_crash_while_writing_the_metrics_file_keeps_the_previous_one(
    folder_network: FolderNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    path = tmp_path / "core.prom"
    core = with_textfile(folder_network.peers["core"], path)
    run_monitored_tick(core)
    old = path.read_text()

    def die(*args: object) -> None:
        raise Crash

    class CrashingFile:
        def __init__(self, file: Any) -> None:
            self.file = file

        def __enter__(self) -> CrashingFile:
            return self

        def __exit__(self, *args: object) -> None:
            self.file.close()

        def fileno(self) -> int:
            return int(self.file.fileno())

        def write(self, data: bytes) -> None:
            self.file.write(data[: len(data) // 2])
            raise Crash

    fdopen = os.fdopen
    with monkeypatch.context() as patch:
        if step == "write":
            patch.setattr(os, "fdopen", lambda fd, mode: CrashingFile(fdopen(fd, mode)))
        else:
            patch.setattr(os, step, die)
        with pytest.raises(Crash):
            metrics.write_textfile(core, str(path))
    assert path.read_text() == old
    assert [file.name for file in tmp_path.glob("*.prom")] == ["core.prom"]
    run_monitored_tick(core)
    assert_valid_metrics(path.read_text())
    assert path.read_text() != old
    assert not list(tmp_path.glob(".*.new"))


def test_unwritable_metrics_file_logs_a_warning_without_failing_the_tick(
    folder_network: FolderNetwork, tmp_path: Path
) -> None:
    core = with_textfile(folder_network.peers["core"], tmp_path / "nowhere" / "core.prom")
    assert run_monitored_tick(core).state == "idle"
    (entry,) = read_recent_entries(folder_network.folder("core"), 9, "warning")
    assert re.search("metrics.textfile.*No such file", entry["text"])
