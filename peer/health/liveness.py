"""Looking after the neighbours: what their silence means, told once.

Rules: time is my own clock since I first saw the newest beat. After a jump of my clock nobody
becomes suspect in that tick; when most fall silent at once, I am the broken one and declare no
death for three looks.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from peer.core.clock import ClockReading, read_clock
from peer.core.context import Context
from peer.delivery.read_heartbeats import measure_heartbeat_age_ms
from peer.governance.authorization import Authorization
from peer.governance.refresh import verify_marker
from peer.storage import mentoring
from peer.storage.neighbours import Neighbour
from soma_protocol import HOUR_MS
from soma_protocol.failure_detector import classify_liveness, compute_phi, is_local_outage

if TYPE_CHECKING:
    from peer.core.tick_report import TickReport

STATE_SEVERITY = {
    "unknown": 0,
    "halted": 0,
    "revoked": 0,
    "alive": 0,
    "late": 1,
    "suspect": 2,
    "dead": 3,
}
_UNRESPONSIVE_STATES = frozenset(("suspect", "dead"))
GRACE_CHECKS = 3
MAX_GRACE_INTERVALS = 3


def update_liveness(peer: Context, authorization: Authorization, report: TickReport) -> None:
    """Judge every neighbour, remember changes, raise and resolve concerns, fill the report."""
    _reset_last_seen_after_reboot(peer)
    now = read_clock(peer.clock)
    rows = peer.home.neighbours.all()
    names = authorization.other_members
    watched = [rows[name] for name in names if name in rows]
    verdicts = {row.name: evaluate_liveness(peer, authorization, row, now) for row in watched}
    judged = _apply_grace_period(peer, watched, verdicts)
    changed = [row for row in watched if judged[row.name] != row.state]
    left = rows.keys() - verdicts.keys()
    gone = [rows[name] for name in sorted(left) if rows[name].state != "unknown"]
    if any(judged[row.name] == "dead" for row in changed):
        verify_marker(peer)  # an empty mount point, where a drive was a moment ago, buries nobody
    with peer.home.transaction(durable=False):
        for row in gone:
            _update_dead_notice(peer, row.name, row.state, "unknown")
        peer.home.neighbours.set_states([("unknown", row.name) for row in gone])
        peer.home.neighbours.set_states([(judged[row.name], row.name) for row in changed])
        for row in changed:
            _update_dead_notice(peer, row.name, row.state, judged[row.name])
        peer.home.neighbours.record_history(now.wall_ms)
        _record_check_time(peer)
    report.problems += [
        f"{row.name} is revoked: a steward withdrew its key, and nothing that it signs counts"
        for row in changed
        if judged[row.name] == "revoked"
    ]
    report.health = _snapshot_liveness(now, peer, authorization)


def evaluate_liveness(
    peer: Context, authorization: Authorization, row: Neighbour, now: ClockReading
) -> str:
    """The state of a neighbour now. Halted is whom an order covers, not who says so."""
    if row.name not in authorization.active_members:
        return "revoked"
    if authorization.all_halts and authorization.get_halts_for(peer.full_address(row.name)):
        return "halted"
    if row.lifecycle == "left":
        return "unknown"
    return classify_liveness(measure_heartbeat_age_ms(row, now), row.next_ms, row.mean_ms)


def _apply_grace_period(
    peer: Context, rows: list[Neighbour], states: dict[str, str]
) -> dict[str, str]:
    """Hold back what is more likely my own fault: then nobody's state gets worse."""
    state = peer.home.state
    silent = {row.name: row.state for row in rows if states[row.name] in _UNRESPONSIVE_STATES}
    # Those whose silence was held back before do not make a second fault of mine.
    held = [name for name in (state.get_text("held") or "").split() if name in silent]
    if _get_ms_since_last_check(peer) > MAX_GRACE_INTERVALS * peer.next_beat_ms:
        held = []  # of another silence, long ago
    fallen = [
        n for n, shown in silent.items() if n not in held and shown not in _UNRESPONSIVE_STATES
    ]
    # Looks are counted, not ticks: one that could not use the shared folder has learned nothing.
    left = before = state.get_int("patience")
    left = max(left - 1, 0)
    if is_local_outage(len(rows), len(fallen)):
        left = GRACE_CHECKS
        held += fallen
    if held or left or before or state.get_text("held"):
        with peer.home.transaction(durable=False):
            state.put("patience", left)
            state.put("held", " ".join(held))
    if not left and not _has_clock_jumped(peer):
        return states
    return {
        row.name: states[row.name]
        if STATE_SEVERITY[states[row.name]]
        <= max(STATE_SEVERITY[row.state], STATE_SEVERITY["late"])
        else row.state
        for row in rows
    }


def _get_ms_since_last_check(peer: Context) -> int:
    """For how long I could not look, by my own clock."""
    state = peer.home.state
    clock = peer.clock
    if clock.boot_id() == state.get_text("last_boot"):
        return clock.monotonic_ms() - state.get_int("last_mono")
    return max(clock.wall_ms() - state.get_int("last_wall"), 0)


def _has_clock_jumped(peer: Context) -> bool:
    """Whether my wall clock moved by over an hour against what else I know of time."""
    state = peer.home.state
    clock = peer.clock
    last = state.get_int("last_wall")
    if not last:
        return False
    passed = clock.wall_ms() - last
    if clock.boot_id() == state.get_text("last_boot"):
        return abs(passed - (clock.monotonic_ms() - state.get_int("last_mono"))) > HOUR_MS
    return abs(passed) > HOUR_MS


def _reset_last_seen_after_reboot(peer: Context) -> None:
    """After a reboot with a clock that cannot be right, everybody's silence begins now."""
    boot = peer.clock.boot_id()
    if boot == peer.home.state.get_text("last_boot") or not _has_clock_jumped(peer):
        return
    with peer.home.transaction(durable=False):
        peer.home.neighbours.put(
            [
                row._replace(
                    seen_boot=boot,
                    seen_mono=peer.clock.monotonic_ms(),
                    seen_wall=peer.clock.wall_ms(),
                )
                for row in peer.home.neighbours.all().values()
                if row.seen_boot != boot
            ]
        )


def _record_check_time(peer: Context) -> None:
    now = read_clock(peer.clock)
    state = peer.home.state
    state.put_all(
        {
            "last_wall": now.wall_ms,
            "last_mono": now.monotonic_ms,
            "last_boot": now.boot_id,
            "lived_ms": peer.age_ms,
        }
    )


def _update_dead_notice(peer: Context, name: str, old_state: str, new_state: str) -> None:
    concerns = peer.home.notices
    at = peer.clock.wall_ms()
    if peer.identity.for_link:  # who meets on a stick is silent for weeks
        return
    if new_state == "dead":
        concerns.open(
            f"dead:{name}",
            "warn",
            f"{name} has been silent for far longer than it announced",
            f"see whether the machine of {name} runs, and its schedule",
            at,
        )
    elif STATE_SEVERITY[old_state] == 3:
        concerns.resolve(f"dead:{name}", at)


def build_liveness_table(peer: Context, authorization: Authorization) -> list[dict[str, Any]]:
    """The health table: one row for each other member, as `peer peers --json` shows it."""
    from peer.reputation.scores import ReputationScorer  # which no tick works out

    reputation = ReputationScorer(peer.home, peer.address)
    roles = mentoring.get_mentoring_roles(peer.home, peer.age_ms)
    rows = _snapshot_liveness(read_clock(peer.clock), peer, authorization)()
    for row in rows:
        address = peer.full_address(row["name"])
        row["reputation"] = round(reputation.get_reputation(address).expectation, 3)
        row["mentoring"] = roles.get(address)
    return rows


def _snapshot_liveness(
    now: ClockReading, peer: Context, authorization: Authorization
) -> Callable[[], list[dict[str, Any]]]:
    """The table as of now, made when it is asked for; the home may be closed by then.

    Without reputations and mentors, which no tick works out: that takes longer with each opinion.
    """
    rows = peer.home.neighbours.all()
    complete = not peer.home.documents.list_withheld()

    def made() -> list[dict[str, Any]]:
        lines = []
        for name in authorization.other_members:
            row = rows.get(name)
            phi = 0.0
            state = None if row is None else evaluate_liveness(peer, authorization, row, now)
            if row is not None and state not in ("halted", "revoked", "unknown"):
                phi = compute_phi(measure_heartbeat_age_ms(row, now), row.next_ms, row.mean_ms)
            lines.append(_liveness_row(name, row, phi, now, complete))
        return lines

    return made


def _liveness_row(
    name: str, row: Neighbour | None, phi: float, now: ClockReading, is_complete: bool
) -> dict[str, Any]:
    if row is None:
        return {
            "name": name,
            "state": "unknown",
            "phi": 0.0,
            "last_seen_s": None,
            "lifecycle": "idle",
            "left": False,
            "reputation": None,
            "mentoring": None,
        }
    left = row.lifecycle == "left"
    return {
        "name": name,
        "state": row.state if is_complete else "unknown",
        "phi": round(phi, 3),
        "last_seen_s": measure_heartbeat_age_ms(row, now) // 1000,
        "lifecycle": "paused" if left else row.lifecycle,
        "left": left,
        "reputation": None,
        "mentoring": None,
    }
