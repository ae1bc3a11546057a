"""Numbers of one identity in the text format of Prometheus, and the file that node-exporter reads.

Rules: base units (seconds, bytes), counters end in `_total`, every family has HELP and TYPE, and
what is not known is left out. All of it comes from the home; the shared folder is not touched.
Every sample has the labels `peer` and `network`, so that many identities can be collected from one
folder.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Literal, NamedTuple

from peer.core import version
from peer.core.context import Context
from peer.governance.authorization import Authorization, get_authorization
from peer.health import liveness
from peer.storage import outages, statistics
from peer.storage.paths import get_identity_dir_name

PREFIX = "soma_peer_"
STATES = ("alive", "late", "suspect", "dead", "halted", "revoked", "unknown")
LEVELS = ("info", "warn", "human")
RESULTS = ("ok", "halted", "paused", "failed")
_NETWORK_CHARS = 8
Labels = Mapping[str, str]
_NO_LABELS: Labels = {}


class MetricFamily(NamedTuple):
    """Samples of one name: (labels, value); `name` without the prefix."""

    name: str
    kind: Literal["counter", "gauge"]
    help: str
    samples: list[tuple[Labels, float]]


def collect_metrics(peer: Context) -> list[MetricFamily]:
    """Every family with its samples as the home knows them now."""
    holds = get_authorization(peer)
    return [
        *_collect_tick_metrics(peer),
        *_collect_throughput_metrics(peer),
        *_collect_mail_metrics(peer),
        *_collect_status_metrics(peer, holds),
    ]


def format_metrics(peer: Context, families: Iterable[MetricFamily]) -> str:
    """The exposition format, version 0.0.4."""
    common = {"peer": peer.address, "network": peer.identity.network[:_NETWORK_CHARS]}
    lines = []
    for family in families:
        name = PREFIX + family.name
        lines += [f"# HELP {name} {family.help}", f"# TYPE {name} {family.kind}"]
        for labels, value in family.samples:
            said = ",".join(
                f'{key}="{_escape_label(word)}"' for key, word in (common | dict(labels)).items()
            )
            lines.append(f"{name}{{{said}}} {value:.15g}")
    return "\n".join(lines) + "\n"


def write_textfile(peer: Context, path: str) -> str:
    """Replace the file for node-exporter's textfile collector; OSError where that fails.

    A folder has one file for each identity. A relative path begins at the identity's directory.
    Returns the path of the file. Whoever calls holds the tick lock.
    """
    path = os.path.join(peer.folder or "", path)
    if os.path.isdir(path):
        path = os.path.join(
            path, f"soma-{get_identity_dir_name(peer.address, peer.identity.network)}.prom"
        )
    folder, name = os.path.split(path)
    # The collector reads what ends in `.prom`. The name is the same each time: a tick that died
    # here leaves one file, which the next one takes.
    temporary = os.path.join(folder, f".{name}.{peer.name}.new")
    data = format_metrics(peer, collect_metrics(peer)).encode()
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
        with os.fdopen(descriptor, "wb") as file:
            if os.name == "posix":
                os.fchmod(file.fileno(), 0o644)  # another user reads it, whatever the umask
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path)
    except OSError:
        with suppress(OSError):
            os.unlink(temporary)
        raise
    return path


def _single_sample(value: float) -> list[tuple[Labels, float]]:
    return [(_NO_LABELS, value)]


def _collect_tick_metrics(peer: Context) -> Iterator[MetricFamily]:
    state = peer.home.state
    yield MetricFamily(
        "build_info",
        "gauge",
        "The software that runs; always 1.",
        [({"version": version.VERSION}, 1)],
    )
    ran = bool(state.get_int("last_tick_at"))
    result = state.get_text("last_tick_result")
    yield MetricFamily(
        "last_tick_timestamp_seconds",
        "gauge",
        "When the last tick ended, however it did.",
        _single_sample(state.get_int("last_tick_at") / 1000) if ran else [],
    )
    good = state.get_int("last_success_at")
    yield MetricFamily(
        "last_success_timestamp_seconds",
        "gauge",
        "When the last tick ended that went well.",
        _single_sample(good / 1000) if good else [],
    )
    yield MetricFamily(
        "last_tick_duration_seconds",
        "gauge",
        "How long the last tick took.",
        _single_sample(state.get_int("last_tick_ms") / 1000) if ran else [],
    )
    yield MetricFamily(
        "last_tick_success",
        "gauge",
        "1 where the last tick went well, 0 where it did not.",
        _single_sample(result in ("ok", "halted")) if ran else [],
    )
    yield MetricFamily(
        "ticks_total",
        "counter",
        "Ticks, by how they ended.",
        [({"result": word}, statistics.get_counter(state, f"ticks-{word}")) for word in RESULTS],
    )
    yield MetricFamily(
        "share_away",
        "gauge",
        "1 where the shared folder could not be used when last tried.",
        _single_sample(outages.get_outage(state) is not None),
    )


def _collect_throughput_metrics(peer: Context) -> Iterator[MetricFamily]:
    counters = (
        ("items_received_total", "received", "Items received from others and journalled."),
        ("items_processed_total", "processed", "Received items processed."),
        (
            "pages_delivered_total",
            "delivered",
            "Pages of messages that ticks put in the shared folder.",
        ),
        ("pages_published_total", "published", "Pages that ticks put into the own feed."),
        (
            "files_quarantined_total",
            "quarantined",
            "Files and items set aside for breaking a rule.",
        ),
        ("problems_total", "problems", "Problems that ticks told of."),
    )
    for name, key, means in counters:
        yield MetricFamily(
            name, "counter", means, _single_sample(statistics.get_counter(peer.home.state, key))
        )
    formed = statistics.count_built_pages(peer.home.db)
    yield MetricFamily(
        "pages_formed_total",
        "counter",
        "Pages signed in all epochs, by sends and ticks alike.",
        [({"stream": stream}, count) for stream, count in formed.items()],
    )


def _collect_mail_metrics(peer: Context) -> Iterator[MetricFamily]:
    home = peer.home
    waiting = statistics.count_unacknowledged_messages(home.db)
    yield MetricFamily(
        "outbox_messages",
        "gauge",
        "Own messages that no receipt covers, by state.",
        [({"state": state}, count) for state, count in waiting.items()],
    )
    yield MetricFamily(
        "unread_messages",
        "gauge",
        "Messages nobody has read.",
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
        "Entries of the quarantine.",
        _single_sample(home.quarantine.count()),
    )
    head = home.sent.get_feed_head()
    yield MetricFamily(
        "feed_head_pages",
        "gauge",
        "Number of the newest page of the own feed in its epoch.",
        _single_sample(head[1] if head else 0),
    )
    yield MetricFamily(
        "home_size_bytes",
        "gauge",
        "Size of the identity's directory.",
        _single_sample(measure_home_bytes(peer.folder)),
    )


def _collect_status_metrics(peer: Context, auth: Authorization) -> Iterator[MetricFamily]:
    state = peer.home.state
    levels = Counter(concern.level for concern in peer.home.notices.list_open())
    yield MetricFamily(
        "concerns",
        "gauge",
        "Open concerns; those of level human wait for a person.",
        [({"level": level}, levels[level]) for level in LEVELS],
    )
    seen = Counter(row["state"] for row in liveness.build_liveness_table(peer, auth))
    yield MetricFamily(
        "neighbours",
        "gauge",
        "Other members of the cluster, by how they seem.",
        [({"state": word}, seen[word]) for word in STATES],
    )
    yield MetricFamily(
        "admitted",
        "gauge",
        "1 where this peer is a member.",
        _single_sample(auth.member is not None),
    )
    yield MetricFamily(
        "halted",
        "gauge",
        "1 where a halt of a steward covers this peer.",
        _single_sample(auth.halted),
    )
    paused = any(state.get_text(name) for name in ("paused", "left", "moved"))
    yield MetricFamily(
        "paused",
        "gauge",
        "1 where this home signs nothing until a person has looked.",
        _single_sample(paused),
    )


def measure_home_bytes(folder: str | None) -> int:
    """Return the size of an identity's files, without the directories that agents write."""
    size = 0
    for part, directories, names in os.walk(folder) if folder is not None else ():
        if os.path.dirname(part) == os.path.join(folder or "", "tasks"):
            directories.clear()
        for name in names:
            with suppress(OSError):
                size += os.stat(os.path.join(part, name), follow_symlinks=False).st_size
    return size


def _escape_label(value: str) -> str:
    return value.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
