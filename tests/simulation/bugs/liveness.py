"""Bugs of looking after neighbours: who is alive, who is dead, whose heartbeat it is."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Constant, Edit

BUGS = (
    Bug(
        "dead-by-wall-clock",
        "Measures silence by its wall clock, which people set.",
        (
            Edit(
                "peer.delivery.read_heartbeats:measure_heartbeat_age_ms",
                "same_boot = now.boot == row.seen_boot",
                "same_boot = False",
            ),
            Edit(
                "peer.health.liveness:_has_clock_jumped",
                "    if not last:",
                "    if last is not None:",
            ),
        ),
        scenario="clocks",
    ),
    Bug(
        "dead-too-soon",
        "Confuses the thresholds: who is late is dead.",
        (Constant("soma_protocol.failure_detector:PHI_DEAD", 1.0),),
    ),
    Bug(
        "no-doubt-in-itself",
        "Declares everybody dead when its own mount breaks.",
        (
            Edit(
                "soma_protocol.failure_detector:is_local_outage",
                "return watched >= 4 and",
                "return watched >= 400 and",
            ),
        ),
        scenario="islands",
    ),
    Bug(
        "patience-of-one-tick",
        "Is patient for one tick instead of three.",
        (Constant("peer.health.liveness:GRACE_CHECKS", 1),),
        scenario="islands",
    ),
    Bug(
        "bad-beat-ends-listening",
        "Lets one heartbeat that the drive gives no more end the hearing of all the others.",
        (
            Edit(
                "peer.delivery.read_heartbeats:read_member_heartbeats",
                "_cannot_read(peer, member.name, data, report)",
                "_cannot_read(peer, member.name, data, report)\n"
                "                from soma_protocol.errors import ShareUnavailableError\n"
                "                if isinstance(data, ShareUnavailableError):\n"
                "                    break",
            ),
        ),
        scenario="rotten",
    ),
    Bug(
        "foreign-beat-believed",
        "Takes a heartbeat under whatever key signed it.",
        (
            Edit(
                "peer.delivery.read_heartbeats:_verify_heartbeat",
                'if state != "active":',
                "if not beat.key:",
            ),
        ),
        scenario="forgers",
    ),
    Bug(
        "beats-by-tick",
        "Takes a heartbeat for new only when its tick is: a beat between ticks says nothing.",
        (
            Edit(
                "peer.delivery.read_heartbeats:_verify_heartbeat",
                "return beat if beat.seq > row.seq else None",
                "return beat if beat.seq > row.seq + 1 else None",
            ),
        ),
    ),
    Bug(
        "new-epoch-refused",
        "Takes no heartbeat of another epoch than the one it knows.",
        (
            Edit(
                "peer.delivery.read_heartbeats:_verify_heartbeat",
                "    if beat.epoch in epochs.ended(peer, address):",
                "    if row is not None or beat.epoch in epochs.ended(peer, address):",
            ),
        ),
    ),
    Bug(
        "never-alive-again",
        "Keeps whoever was dead once dead.",
        (
            Edit(
                "peer.health.liveness:evaluate_liveness",
                "    return verdict(elapsed(row, now), row.next_ms, row.mean_ms)",
                "    return 'dead' if row.state == 'dead' else"
                " verdict(elapsed(row, now), row.next_ms, row.mean_ms)",
            ),
        ),
    ),
    Bug(
        "stale-beat-believed",
        "Takes any heartbeat that differs from the last one for a newer one.",
        (
            Edit(
                "peer.delivery.read_heartbeats:_verify_heartbeat",
                "return beat if beat.seq > row.seq else None",
                "return beat",
            ),
        ),
    ),
    Bug(
        "never-dead",
        "Gives everybody another chance, for ever: one silence never leads to the next state.",
        (
            Edit(
                "peer.health.liveness:_apply_grace_period",
                "    left = max(left - 1, 0)\n",
                "    left = max(left, 1)\n",
            ),
        ),
        scenario="clocks",
    ),
    Bug(
        "death-told-nobody",
        "Tells a death only of whom it had called suspect before.",
        (
            Edit(
                "peer.health.liveness:_update_dead_notice",
                'if now == "dead":',
                'if now == "dead" == before:',
            ),
        ),
        scenario="clocks",
    ),
)
