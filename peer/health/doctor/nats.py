"""What can be wrong with a stream of NATS servers that is a shared folder."""

from __future__ import annotations

import json
from contextlib import closing

from peer.core.shared_folder import get_stream_info
from peer.health.doctor.findings import Findings, finding_ok, finding_warn
from peer.storage.paths import Identity

MONITOR_PORT_OFFSET = 4_000  # a server at 4222 is monitored at 8222, one at 4223 at 8223


def check_nats_stream(identity: Identity) -> Findings:
    """Whether the stream keeps what it is given, as far as its servers tell."""
    check = f"{identity.name}: stream"
    info = get_stream_info(identity.share)
    found = info["config"]
    servers = info["servers"]
    name = found["name"]
    copies = found["num_replicas"]
    loses = found["retention"] != "limits" or found["storage"] != "file" or found["max_age"] > 0
    if loses or (found["discard"] != "new" and found["max_bytes"] > 0):
        yield finding_warn(
            check,
            f"{name} forgets by itself what was written to it",
            f"`nats stream edit {name}`: keep files, without an age, and refuse what is new"
            " where it is full",
        )
    if found["max_msgs_per_subject"] != 1:
        yield finding_warn(
            check,
            f"{name} keeps what was replaced, and grows",
            f"`nats stream edit {name} --max-msgs-per-subject 1`",
        )
    if copies == 1 < len(servers):
        yield finding_warn(
            check, f"only one server has {name}", f"`nats stream edit {name} --replicas 3`"
        )
    if copies > len(servers):
        yield finding_warn(
            check,
            f"{copies} servers have {name}, and only those in its address are tried and checked",
            f"a steward names them all: `peer network move nats://HOST1,HOST2,HOST3:PORT/{name}`",
        )
    for host, port in servers:
        syncs = _query_sync_always(host, port)
        mend = "give it `jetstream { sync_interval: always }`"
        if syncs:
            yield finding_ok(check, f"{host}:{port} syncs every write")
        elif syncs is None:
            text = f"{host}:{port} does not tell whether it syncs every write"
            yield finding_warn(
                check, text, f"{mend}, and `http: {port + MONITOR_PORT_OFFSET}` so that it tells"
            )
        else:
            text = f"{host}:{port} does not sync every write: a power cut takes the last ones"
            yield finding_warn(check, text, mend)


def _query_sync_always(host: str, port: int) -> bool | None:
    """What a server says at its port for monitoring, since no client is told; None: nothing."""
    from http.client import HTTPConnection, HTTPException

    try:
        with closing(HTTPConnection(host, port + MONITOR_PORT_OFFSET, timeout=3)) as http:
            http.request("GET", "/jsz")
            return bool(json.loads(http.getresponse().read(1 << 20))["config"].get("sync_always"))
    except (OSError, HTTPException, OverflowError, ValueError, LookupError, TypeError):
        return None
