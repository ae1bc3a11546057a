"""Export an identity's metrics in the Prometheus text format, also as a node-exporter textfile.

Metrics use base units (seconds, bytes), counters end in `_total`, every family has HELP and TYPE
lines, and unknown values are omitted. All values come from the home, not the shared folder. Every
sample has `peer` and `network` labels, so that one directory can serve many identities.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Literal, NamedTuple

from peer.core import version
from peer.core.local_peer import LocalPeer
from peer.governance.authorization import Authorization, get_authorization
from peer.health import liveness
from peer.platform.files import replace_file, set_file_mode, sync_file
from peer.storage import state_keys, statistics
from peer.storage.paths import get_identity_dir_name
from soma_protocol.health_issues import SEVERITY_RANK

PREFIX = "soma_peer_"
STATES = ("alive", "late", "suspect", "dead", "halted", "revoked", "unknown")
RESULTS = ("ok", "halted", "paused", "failed")
_NETWORK_CHARS = 8
Labels = Mapping[str, str]
_NO_LABELS: Labels = {}


class MetricFamily(NamedTuple):
    """A Prometheus metric and its (labels, value) samples. `name` excludes the common prefix."""

    name: str
    kind: Literal["counter", "gauge"]
    help: str
    samples: list[tuple[Labels, float]]


def collect_metrics(peer: LocalPeer) -> list[MetricFamily]:
    """Collect the current values of all Prometheus metrics from the peer's home."""
    auth = get_authorization(peer)
    return [
        *_collect_tick_metrics(peer),
        *_collect_throughput_metrics(peer),
        *_collect_mail_metrics(peer),
        *_collect_status_metrics(peer, auth),
    ]


def format_metrics(peer: LocalPeer, families: Iterable[MetricFamily]) -> str:
    """Format metrics in the Prometheus text exposition format, version 0.0.4."""
    common = {"peer": peer.address, "network": peer.identity.network[:_NETWORK_CHARS]}
    lines = []
    for family in families:
        name = PREFIX + family.name
        lines += [f"# HELP {name} {family.help}", f"# TYPE {name} {family.kind}"]
        for labels, value in family.samples:
            label_text = ",".join(
                f'{key}="{_escape_label(label)}"' for key, label in (common | dict(labels)).items()
            )
            lines.append(f"{name}{{{label_text}}} {value:.15g}")
    return "\n".join(lines) + "\n"


def write_textfile(peer: LocalPeer, path: str) -> str:
    """Atomically write the metrics file for node-exporter's textfile collector.

    The caller must hold the tick lock.

    Args:
        peer: The local peer.
        path: A file, or a directory that gets one file per identity. A relative path starts at the
            identity's directory.

    Returns:
        The path of the written file.

    Raises:
        OSError: The file cannot be written.
    """
    path = os.path.join(peer.folder or "", path)
    if os.path.isdir(path):
        path = os.path.join(
            path, f"soma-{get_identity_dir_name(peer.address, peer.identity.network)}.prom"
        )
    folder, name = os.path.split(path)
    # The collector reads only `*.prom`. The temporary name is fixed, so that a crashed tick leaves
    # at most one file, which the next tick reuses.
    temporary = os.path.join(folder, f".{name}.{peer.name}.new")
    data = format_metrics(peer, collect_metrics(peer)).encode()
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
        with os.fdopen(descriptor, "wb") as file:
            set_file_mode(file.fileno(), 0o644)  # node-exporter runs as another user.
            file.write(data)
            file.flush()
            sync_file(file.fileno())
        replace_file(temporary, path)
    except OSError:
        with suppress(OSError):
            os.unlink(temporary)
        raise
    return path


def _single_sample(value: float) -> list[tuple[Labels, float]]:
    return [(_NO_LABELS, value)]


def _collect_tick_metrics(peer: LocalPeer) -> Iterator[MetricFamily]:
    state = peer.home.state
    yield MetricFamily(
        "build_info",
        "gauge",
        "Version of the running software; the value is always 1.",
        [({"version": version.VERSION}, 1)],
    )
    has_ticked = bool(state.get(state_keys.LAST_TICK_AT))
    result = state.get(state_keys.LAST_TICK_RESULT)
    yield MetricFamily(
        "last_tick_timestamp_seconds",
        "gauge",
        "Unix time at which the last tick ended, whatever its result.",
        _single_sample(state.get(state_keys.LAST_TICK_AT) / 1000) if has_ticked else [],
    )
    success_ms = state.get(state_keys.LAST_SUCCESS_AT)
    yield MetricFamily(
        "last_success_timestamp_seconds",
        "gauge",
        "Unix time at which the last successful tick ended.",
        _single_sample(success_ms / 1000) if success_ms else [],
    )
    yield MetricFamily(
        "last_tick_duration_seconds",
        "gauge",
        "Duration of the last tick.",
        _single_sample(state.get(state_keys.LAST_TICK_DURATION_MS) / 1000) if has_ticked else [],
    )
    yield MetricFamily(
        "last_tick_success",
        "gauge",
        "1 if the last tick succeeded, otherwise 0.",
        _single_sample(result in ("ok", "halted")) if has_ticked else [],
    )
    yield MetricFamily(
        "ticks_total",
        "counter",
        "Number of ticks, by result.",
        [
            ({"result": outcome}, statistics.get_counter(state, f"ticks-{outcome}"))
            for outcome in RESULTS
        ],
    )
    yield MetricFamily(
        "share_unavailable",
        "gauge",
        "1 if the shared folder was unavailable at the last attempt.",
        _single_sample(peer.home.problems.get_outage() is not None),
    )


def _collect_throughput_metrics(peer: LocalPeer) -> Iterator[MetricFamily]:
    counters = (
        ("items_received_total", "received", "Items received from other peers and stored."),
        ("items_processed_total", "processed", "Received items that have been processed."),
        (
            "pages_delivered_total",
            "delivered",
            "Pages of direct messages that ticks wrote to the shared folder.",
        ),
        (
            "pages_published_total",
            "published",
            "Pages of broadcasts that ticks published to this peer's feed.",
        ),
        (
            "files_quarantined_total",
            "quarantined",
            "Files and items quarantined for violating a protocol rule.",
        ),
        ("problems_total", "problems", "Problems reported by ticks."),
    )
    for name, key, help_text in counters:
        yield MetricFamily(
            name, "counter", help_text, _single_sample(statistics.get_counter(peer.home.state, key))
        )
    page_counts = statistics.count_built_pages(peer.home.db)
    yield MetricFamily(
        "pages_built_total",
        "counter",
        "Pages built and signed by sends and ticks over this peer's lifetime (all epochs).",
        [({"stream": stream}, count) for stream, count in page_counts.items()],
    )


def _collect_mail_metrics(peer: LocalPeer) -> Iterator[MetricFamily]:
    home = peer.home
    waiting = statistics.count_unacknowledged_messages(home.db)
    yield MetricFamily(
        "outbox_messages",
        "gauge",
        "Sent messages that have not been acknowledged, by state.",
        [({"state": state}, count) for state, count in waiting.items()],
    )
    yield MetricFamily(
        "unread_messages",
        "gauge",
        "Unread messages in the inbox.",
        _single_sample(home.messages.count_inbox()),
    )
    yield MetricFamily(
        "unprocessed_items",
        "gauge",
        "Items received and not processed yet.",
        _single_sample(statistics.count_unprocessed_items(home.db)),
    )
    yield MetricFamily(
        "quarantine_entries",
        "gauge",
        "Current number of quarantine entries.",
        _single_sample(home.quarantine.count()),
    )
    head = home.sent.get_feed_head()
    yield MetricFamily(
        "feed_head_pages",
        "gauge",
        "Sequence number of the newest page of this peer's broadcasts (its feed) in the current "
        "epoch.",
        _single_sample(head[1] if head else 0),
    )
    yield MetricFamily(
        "home_size_bytes",
        "gauge",
        "Size of the identity's directory.",
        _single_sample(measure_home_bytes(peer.folder)),
    )


def _collect_status_metrics(peer: LocalPeer, auth: Authorization) -> Iterator[MetricFamily]:
    state = peer.home.state
    counts = Counter(problem.severity for problem in peer.home.problems.list_open())
    yield MetricFamily(
        "problems",
        "gauge",
        "Open problems, by severity; `critical` requires user action.",
        [({"severity": severity}, counts[severity]) for severity in SEVERITY_RANK],
    )
    state_counts = Counter(row["state"] for row in liveness.build_liveness_table(peer, auth))
    yield MetricFamily(
        "neighbours",
        "gauge",
        "Other members of the cluster, by liveness state.",
        [({"state": peer_state}, state_counts[peer_state]) for peer_state in STATES],
    )
    yield MetricFamily(
        "admitted",
        "gauge",
        "1 if this peer is an admitted member.",
        _single_sample(auth.member is not None),
    )
    yield MetricFamily(
        "halted",
        "gauge",
        "1 if a steward has halted this peer.",
        _single_sample(auth.halted),
    )
    paused = any(
        state.has(key)
        for key in (state_keys.PAUSE_REASON, state_keys.HAS_LEFT, state_keys.EXPORTED_AT)
    )
    yield MetricFamily(
        "paused",
        "gauge",
        "1 if this peer is paused and signs nothing until the user intervenes.",
        _single_sample(paused),
    )


def measure_home_bytes(folder: str | None) -> int:
    """Return the size of an identity's files, without the directories that agents write."""
    size = 0
    for parent, directories, names in os.walk(folder) if folder is not None else ():
        if os.path.dirname(parent) == os.path.join(folder or "", "tasks"):
            directories.clear()
        for name in names:
            with suppress(OSError):
                size += os.stat(os.path.join(parent, name), follow_symlinks=False).st_size
    return size


def _escape_label(value: str) -> str:
    return value.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
