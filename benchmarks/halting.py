"""Time from a steward's halt or resume order until five daemons have applied it."""

from __future__ import annotations

import os
import time
from statistics import median

from benchmarks.daemon import run_service
from benchmarks.measure import print_verdict
from benchmarks.network import Network, temporary_network
from peer.trust.stewards.halts import sign_halt, sign_resume
from soma_protocol import canonical

ROUNDS = 20
NAMES = ("core", "librarian", "scout", "smith", "warden")
MAX_DELAY_SECONDS = 2.0
TIMEOUT_SECONDS = 30
TARGETS = (f"five `peer run` daemons on a local disk halt within {MAX_DELAY_SECONDS:g} s",)


def run(rounds: int) -> None:
    """Print how long the daemons take to halt and to resume."""
    with temporary_network(NAMES) as network:
        for peer in network.peers.values():
            peer.home.close()
        with run_service(network):
            halt_delays = []
            resume_delays = []
            for index in range(rounds):
                time.sleep(1.1 + index / rounds)  # Vary the phase within the daemons' sleep.
                sign_halt(network.signing, "*", "drill")
                halt_delays.append(_wait_for_state(network, halted=True))
                sign_resume(network.signing, "*")
                resume_delays.append(_wait_for_state(network, halted=False))
    print(f"\nTime until all five daemons apply an order ({rounds} network-wide halts)\n")
    for label, delays in (("halt", halt_delays), ("resume", resume_delays)):
        print(f"  {label:10}  median {median(delays):.2f} s, slowest {max(delays):.2f} s")
    print()
    slowest = max(halt_delays)
    print_verdict(
        "slowest halt",
        f"at most {MAX_DELAY_SECONDS:g} s",
        f"{slowest:.2f} s",
        slowest <= MAX_DELAY_SECONDS,
    )


def _wait_for_state(network: Network, *, halted: bool) -> float:
    """Return the seconds until all heartbeats report the given halt state."""
    started = time.perf_counter()
    remaining = list(NAMES)
    while remaining:
        if time.perf_counter() - started > TIMEOUT_SECONDS:
            raise RuntimeError(f"{remaining} did not apply the order within {TIMEOUT_SECONDS} s")
        time.sleep(0.005)
        remaining = [name for name in remaining if _is_halted(network, name) is not halted]
    return time.perf_counter() - started


def _is_halted(network: Network, name: str) -> bool:
    with open(os.path.join(network.share, "peers", name, "heartbeat.json"), "rb") as file:
        return bool(canonical.decode(file.read())["signed"].get("halted", False))
