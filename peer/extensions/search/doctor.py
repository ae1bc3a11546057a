"""Check the embedding model and the shared vector index for `peer doctor`."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import closing

from peer.extensions.search import embedding
from peer.extensions.search.embedding import INDEX_COMMAND
from peer.extensions.search.embedding.postgres import SharedIndexError, open_shared_index
from peer.extensions.search.indexing import get_marker_path, read_model_dir
from peer.home.config.settings import load_settings
from peer.home.findings import Findings, finding_ok, finding_warn
from peer.home.storage.paths import Identity
from peer.knowledge.settings import MEMORY
from soma_protocol.errors import SomaError


def check_model(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Run the embedding model, if `peer knowledge index` has set it up for these peers."""
    for model_dir in filter(None, {read_model_dir(folder) for folder, _ in identities}):
        try:
            with embedding.wrap_model_errors():
                embedding.load_model(model_dir).embed([embedding.MODEL])
        except embedding.ModelError as error:
            yield finding_warn("embedding model", str(error), "agents search by words meanwhile")
        else:
            yield finding_ok("embedding model", "works")


def check_shared_indexes(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Connect to the shared index of each of these peers (with its directory) that has one."""
    for folder, identity in identities:
        try:
            shared = open_shared_index(load_settings(folder, os.environ)[MEMORY].postgres, identity)
        except SomaError:
            continue  # The check of the settings reports this.
        if shared is None:
            continue
        check = f"{identity.name}: shared index"
        if not os.path.isfile(get_marker_path(folder)):
            yield finding_warn(check, "configured, but not set up yet", f"run `{INDEX_COMMAND}`")
            continue
        try:
            with closing(shared):
                shared.check()
        except SharedIndexError as error:
            yield finding_warn(check, str(error), "searches use the local index meanwhile")
        else:
            yield finding_ok(check, f"table {shared.table} is writable")
