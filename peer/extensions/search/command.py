"""`peer knowledge index`: turn on semantic search."""

from __future__ import annotations

import os
from contextlib import closing
from functools import partial

import click

from peer.extensions.search import embedding
from peer.extensions.search.embedding.download import install_model
from peer.extensions.search.embedding.full_index import build_full_index, index_past
from peer.extensions.search.embedding.postgres import open_shared_index
from peer.extensions.search.indexing import enable_indexing
from peer.home.agent_facts import is_agent_home
from peer.home.config.settings import load_settings
from peer.home.local_peer import open_peer
from peer.home.storage import open_home_in
from peer.home.text import format_count
from peer.interfaces.cli.commands.knowledge import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.knowledge.settings import MEMORY
from soma_protocol.errors import HomeError


@group.command("index", callers=("agent",), examples=["peer knowledge index"])
@click.option("--download-only", is_flag=True, help="Only download the model; this needs no peer")
def index_knowledge(invocation: Invocation, download_only: bool) -> None:
    """Turn on semantic search: download the model and build the index.

    The model (90 MB) comes from huggingface.co and needs the `embed` extra. No text leaves this
    machine.

    Note: All peers of this home are indexed, with the past of its agents, whose briefings then
    match by meaning too. Ticks index new insights. With the setting `memory.postgres`, the cluster
    shares its embeddings through that database.
    """
    errors: list[HomeError] = []
    identities = [] if download_only else invocation.identities(errors)
    was_downloaded = install_model()
    model_dir = os.path.abspath(embedding.get_model_dir())
    peers = []
    lines = [f"the embedding model {'was downloaded' if was_downloaded else 'is installed'}"]
    for folder, identity in identities:
        enable_indexing(folder, model_dir)
        shared = open_shared_index(load_settings(folder, os.environ)[MEMORY].postgres, identity)
        with closing(open_home_in(folder)) as home, Progress() as progress:
            show = partial(_show_progress, progress, identity.name)
            counts = build_full_index(home, shared, show)
            if is_agent_home(home):
                passages = index_past(open_peer(folder, identity, home=home, defer_key=True), show)
                counts = counts._replace(indexed=counts.indexed + passages)
        peers.append({"peer": identity.name, "shared": shared is not None, **counts._asdict()})
        new_items = format_count(counts.indexed, "new item", "new items")
        lines.append(f"{identity.name}: indexed {new_items}")
        if shared is not None:
            lines.append(
                f"  shared index: {counts.copied} copied, {counts.embedded} embedded here,"
                f" {counts.uploaded} earlier items uploaded"
            )
    if errors:
        raise errors[0]
    if peers:
        lines.append("semantic search is on; new insights are indexed automatically")
    result = {"model": model_dir, "downloaded": was_downloaded, "peers": peers}
    output.print_committed(invocation, result, lambda: lines)


def _show_progress(progress: Progress, name: str, done: int, total: int, label: str) -> None:
    progress.update(f"{name} [{'#' * (20 * done // max(total, 1)):<20}] {done} of {total} {label}")
