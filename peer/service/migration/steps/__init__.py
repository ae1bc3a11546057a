"""The chain of conversions, with one step from each released format to the next.

Steps are only ever added. A released step must give the same result in every later version, so
this package imports nothing else of the product, and restates the few encodings that it needs.
Until the next release, a change of format extends the last step.

A step converts facts: tables, rows, settings and an agent's definition. Indexes, triggers and the
other derived values are rebuilt after the last step, with the current code.

stored_peer  The data that a step converts, and the ways to read it.
encodings    Digests and identifiers, as every release since 0.4 computes them.
from_0_N     The step from release 0.N.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from peer.service.migration.steps import from_0_4, from_0_5, from_0_6, from_0_7
from peer.service.migration.steps.stored_peer import StoredPeer


class Step(NamedTuple):
    """The conversion of one release's format into that of the next.

    Attributes:
        release: The version that has written the data.
        commit: The commit of that release.
        schema_version: The `user_version` of its databases.
        phases: The conversions. Each has run on all peers of a home before the next begins.
    """

    release: str
    commit: str
    schema_version: int
    phases: tuple[Callable[[StoredPeer], None], ...]


STEPS = (
    Step("0.4", "e84f3f314", 15, from_0_4.PHASES),
    Step("0.5", "beb21dc41", 20, from_0_5.PHASES),
    Step("0.6", "cb90163cc", 22, from_0_6.PHASES),
    Step("0.7", "8d9fd879a", 23, from_0_7.PHASES),
)
