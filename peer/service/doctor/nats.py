"""Doctor checks for a NATS stream that serves as a shared folder."""

from __future__ import annotations

import json
from contextlib import closing
from http.client import HTTPConnection, HTTPException

from peer.home.findings import Findings, finding_critical, finding_ok, finding_warn
from peer.home.shared_folder import get_stream_info
from peer.home.storage.paths import Identity

MONITOR_PORT_OFFSET = 4_000  # By convention, a server on port 4222 is monitored on port 8222.


def check_nats_stream(identity: Identity) -> Findings:
    """Check that the NATS stream that serves as the shared folder is set up not to lose data.

    This covers its size limits, and its retention, replication and sync settings.
    """
    check = f"{identity.name}: stream"
    info = get_stream_info(identity.share)
    config = info["config"]
    servers = info["servers"]
    name = config["name"]
    replicas = config["num_replicas"]
    yield from _check_record_limits(check, name, info["small_limits"])
    may_lose_data = (
        config["retention"] != "limits" or config["storage"] != "file" or config["max_age"] > 0
    )
    if may_lose_data or (config["discard"] != "new" and config["max_bytes"] > 0):
        yield finding_warn(
            check,
            f"the NATS stream {name} is configured to discard stored data",
            f"run `nats stream edit {name}` and set file storage, no maximum age and the discard "
            "policy `new`",
        )
    if config["max_msgs_per_subject"] != 1:
        yield finding_warn(
            check,
            f"the NATS stream {name} keeps old versions of files and grows without limit",
            f"`nats stream edit {name} --max-msgs-per-subject 1`",
        )
    if replicas == 1 < len(servers):
        yield finding_warn(
            check,
            f"the NATS stream {name} is stored on only one server",
            f"`nats stream edit {name} --replicas 3`",
        )
    if replicas > len(servers):
        yield finding_warn(
            check,
            f"the NATS stream {name} has {replicas} replicas, but only the servers in its URL are "
            "used and checked",
            "ask a steward to list all servers with `peer network move "
            f"nats://HOST1,HOST2,HOST3:PORT/{name}`",
        )
    for host, port in servers:
        syncs = _query_sync_always(host, port)
        remedy = "add `jetstream { sync_interval: always }` to the server's configuration"
        if syncs:
            yield finding_ok(check, f"{host}:{port} syncs every write")
        elif syncs is None:
            text = f"{host}:{port} does not report whether it syncs every write"
            yield finding_warn(
                check,
                text,
                f"{remedy}, and `http: {port + MONITOR_PORT_OFFSET}` to enable monitoring",
            )
        else:
            text = (
                f"{host}:{port} does not sync every write, so a power failure can lose recent "
                "writes"
            )
            yield finding_warn(check, text, remedy)


def _check_record_limits(check: str, stream: str, small_limits: dict[str, int]) -> Findings:
    remedies = {
        "max_payload": "set `max_payload: 1MB` in the configuration of every server",
        "max_msg_size": f"`nats stream edit {stream} --max-msg-size=-1`",
    }
    for setting, limit_bytes in small_limits.items():
        yield finding_critical(
            check,
            f"the NATS setting {setting} is {limit_bytes} bytes, which is too small for large "
            "messages and attachments",
            remedies[setting],
        )


def _query_sync_always(host: str, port: int) -> bool | None:
    """Ask a server's monitoring port whether it syncs every write; return None if unknown."""
    try:
        with closing(HTTPConnection(host, port + MONITOR_PORT_OFFSET, timeout=3)) as http:
            http.request("GET", "/jsz")
            return bool(json.loads(http.getresponse().read(1 << 20))["config"].get("sync_always"))
    except (OSError, HTTPException, OverflowError, ValueError, LookupError, TypeError):
        return None
