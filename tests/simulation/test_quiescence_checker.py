"""Tests that the quiescence checker tolerates only the removal of expired feed pages."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import orjson
import pytest

from soma_protocol import DAY_MS
from tests.simulation.simulator.checkers.bounds import QuiescenceChecker
from tests.simulation.simulator.results import Violation
from tests.simulation.simulator.world import InvariantViolation

PAGE, YOUNGER = (f"peers/core/outbox/feed/aaaaaaaa.{seq}.page" for seq in (1, 2))
OWN = "a" * 64
SHARED = "b" * 64
IDLE_CALLS = 14 + 1 + 1 + 1  # Base, one member, one feed page and the attachment folder.


def encode_page(*files: str) -> bytes:
    return orjson.dumps({"items": [{"attachments": [{"sha256": digest} for digest in files]}]})


class FakeInstance:
    """An honest peer with an empty home."""

    name = "core"
    honest = True
    view = SimpleNamespace(peek_names=lambda folder: ())
    home = SimpleNamespace(
        db=SimpleNamespace(read_int=lambda *_: 0, read_one=lambda *_: (0,), read=lambda *_: []),
        state=SimpleNamespace(list_suffixes=lambda _: ()),
    )


class FinalRound:
    """A one-peer world in its last round, with two feed pages written `days` days apart."""

    def __init__(self, days: int) -> None:
        core: Any = FakeInstance()
        self.files = {PAGE: encode_page(OWN, SHARED), YOUNGER: encode_page(SHARED)}
        self.files |= {f"peers/core/blobs/{digest}": b"." for digest in (OWN, SHARED)}
        world: Any = SimpleNamespace(
            plan=SimpleNamespace(count_rounds=lambda: (2, 4)),
            quiet=False,
            round=0,
            now_ms=0,
            instances={"core": core},
            list_live_members=lambda: [core],
            list_honest_members=lambda: [SimpleNamespace(name="core", powered_on=True)],
            drive=SimpleNamespace(list_files=self.list_files),
            escrow=SimpleNamespace(decrypt=lambda path, data: data),
            make_violation=lambda checker, peer_name, text: Violation(
                checker, 0, 0, peer_name, text
            ),
        )
        self.core = core
        self.world = world
        self.checker = QuiescenceChecker(world)
        self.checker.on_file_written(self.core, PAGE, b"")
        self.world.now_ms = days * DAY_MS
        self.checker.on_file_written(self.core, YOUNGER, b"")
        self.world.quiet = True
        self.world.round = 3
        self.checker.on_round_end()
        self.world.round = 5

    def list_files(self, below: str = "") -> dict[str, bytes]:
        return {path: data for path, data in self.files.items() if path.startswith(below)}

    def tick_and_remove(self, *paths: str, calls: int) -> None:
        self.checker.before_operation(self.core, "tick")
        for path in paths:
            del self.files[path]
        self.checker.after_operation(self.core, "tick", calls)
        self.checker.on_round_end()


@pytest.mark.parametrize("days", [84, 91])
def test_idle_network_check_allows_deleting_expired_broadcast_and_unshared_attachments(
    days: int,
) -> None:
    FinalRound(days).tick_and_remove(PAGE, f"peers/core/blobs/{OWN}", calls=IDLE_CALLS + 2)


@pytest.mark.parametrize(
    ("days", "paths", "calls", "message"),
    [
        (91, (PAGE,), IDLE_CALLS + 2, "an idle tick makes"),
        (91, (YOUNGER,), IDLE_CALLS, "should be idle"),
        (91, (PAGE, f"peers/core/blobs/{SHARED}"), IDLE_CALLS + 1, "should be idle"),
        (82, (PAGE,), IDLE_CALLS, "should be idle"),
        (82, (PAGE,), IDLE_CALLS + 1, "an idle tick makes"),
    ],
)
def test_idle_network_check_flags_extra_folder_calls_and_deletion_of_unexpired_files(
    days: int, paths: tuple[str, ...], calls: int, message: str
) -> None:
    final_round = FinalRound(days)
    with pytest.raises(InvariantViolation) as caught:
        final_round.tick_and_remove(*paths, calls=calls)
    assert message in str(caught.value)
