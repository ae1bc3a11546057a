"""The semantic index, in the diagnosis and removal of a machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from peer.extensions.search.indexing import MARKER_FILE
from peer.home.findings import Findings
from peer.home.local_peer import LocalPeer
from peer.service.hooks import Identities, ServiceHooks


class SearchServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    home_files = (MARKER_FILE,)

    def diagnose(self, home: str, identities: Identities) -> Findings:
        from peer.extensions.search.doctor import check_model, check_shared_indexes

        yield from check_model(identities)
        yield from check_shared_indexes(identities)

    def apply_setting(
        self, open_peer: Callable[[], LocalPeer], name: str, value: str
    ) -> Iterator[str]:
        if name == "memory.postgres":
            yield f"run `peer knowledge index --as {open_peer().name}` to update the index"
