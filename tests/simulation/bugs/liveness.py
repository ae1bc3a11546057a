"""Planted bugs in failure detection and heartbeat verification."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Constant, Edit

BUGS = (
    Bug(
        "liveness-uses-wall-clock",
        "Measures heartbeat age with the wall clock, which users can change.",
        (
            Edit(
                "peer.bus.delivery.heartbeat_age:measure_heartbeat_age_ms",
                "same_boot = now.boot_id == neighbour.seen_boot_id",
                "same_boot = False",
            ),
            Edit(
                "peer.bus.health.liveness:_has_clock_jumped",
                "if not last_wall_ms:",
                "if True:",
            ),
        ),
        scenario="clocks",
    ),
    Bug(
        "dead-threshold-too-low",
        "Uses the wrong threshold, so late peers are declared dead.",
        (Constant("soma_protocol.failure_detector:PHI_DEAD", 1.0),),
    ),
    Bug(
        "local-outage-not-detected",
        "Declares all peers dead when its own mount fails.",
        (
            Edit(
                "soma_protocol.failure_detector:is_local_outage",
                "monitored_count >= 4 and",
                "monitored_count >= 400 and",
            ),
        ),
        scenario="partitions",
    ),
    Bug(
        "grace-period-too-short",
        "Uses a grace period of one tick instead of three.",
        (Constant("peer.bus.health.liveness:GRACE_CHECKS", 1),),
        scenario="partitions",
    ),
    Bug(
        "bad-heartbeat-stops-scan",
        "Stops reading heartbeats at the first unreadable one.",
        (
            Edit(
                "peer.bus.delivery.read_heartbeats:_read_heartbeats",
                "_report_unreadable(peer, member.name, data, report)",
                "_report_unreadable(peer, member.name, data, report)\n"
                "                from soma_protocol.errors import ShareUnavailableError\n"
                "                if isinstance(data, ShareUnavailableError):\n"
                "                    break",
            ),
        ),
        scenario="unreadable-files",
    ),
    Bug(
        "heartbeat-key-not-checked",
        "Accepts a heartbeat signed by any key.",
        (
            Edit(
                "peer.bus.delivery.read_heartbeats:_verify_heartbeat",
                'if state != "active":',
                "if not heartbeat.key:",
            ),
        ),
        scenario="forgers",
    ),
    Bug(
        "consecutive-heartbeat-ignored",
        "Ignores a heartbeat unless its number has advanced by at least two.",
        (
            Edit(
                "peer.bus.delivery.read_heartbeats:_verify_heartbeat",
                "heartbeat.seq > previous.seq",
                "heartbeat.seq > previous.seq + 1",
            ),
        ),
    ),
    Bug(
        "new-epoch-refused",
        "Rejects heartbeats from any epoch other than the known one.",
        (
            Edit(
                "peer.bus.delivery.read_heartbeats:_verify_heartbeat",
                "if heartbeat.epoch in remote_epochs.",
                "if previous is not None or heartbeat.epoch in remote_epochs.",
            ),
        ),
    ),
    Bug(
        "dead-peer-never-revived",
        "Never revives a peer that was declared dead.",
        (
            Edit(
                "peer.bus.health.liveness:evaluate_liveness",
                "state = classify_liveness(",
                "state = 'dead' if row.state == 'dead' else classify_liveness(",
            ),
        ),
    ),
    Bug(
        "stale-heartbeat-accepted",
        "Treats any heartbeat that differs from the last one as newer.",
        (
            Edit(
                "peer.bus.delivery.read_heartbeats:_verify_heartbeat",
                "return reading if is_same or heartbeat.seq > previous.seq else None",
                "return reading",
            ),
        ),
    ),
    Bug(
        "grace-period-never-ends",
        "Never ends the grace period, so silent peers are never declared dead.",
        (
            Edit(
                "peer.bus.health.liveness:_apply_grace_period",
                "max(checks_left - 1, 0)",
                "max(checks_left, 1)",
            ),
        ),
        scenario="clocks",
    ),
    Bug(
        "dead-peer-not-reported",
        "Reports a dead peer only if it was already reported.",
        (
            Edit(
                "peer.bus.health.liveness:_update_dead_problems",
                "sorted(names - reported)",
                "sorted(names & reported)",
            ),
        ),
        scenario="clocks",
    ),
)
