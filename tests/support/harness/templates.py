"""Build an in-memory network once, and give each test a copy of it."""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable
from functools import wraps

from tests.support.network import Network


def reuse_network[**P](build: Callable[P, Network]) -> Callable[P, Network]:
    """Decorate a function so that tests get a copy of the network that it first returned.

    The network must depend only on the hashable arguments and on `PATH`, not on a test's patches,
    and its peers must have no directories.
    """
    templates: dict[Hashable, Network] = {}

    @wraps(build)
    def copy_template(*args: P.args, **kwargs: P.kwargs) -> Network:
        # Heartbeats announce the agent programs on PATH.
        key = (args, tuple(kwargs.items()), os.environ["PATH"])
        if key not in templates:
            templates[key] = build(*args, **kwargs)
        network = templates[key].copy()
        for name, original in templates[key].peers.items():
            network.peers[name].settings = original.settings
            network.peers[name].last_check_ms = original.last_check_ms
            network.peers[name].last_polled_ms.update(original.last_polled_ms)
        return network

    return copy_template
