"""The shared vector index on a real PostgreSQL server: reuse, outages, privacy and tampering."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.extensions.search.embedding import load_embedder, postgres
from peer.extensions.search.embedding import search as model_search
from peer.extensions.search.embedding.postgres import SharedIndex, SharedIndexError
from peer.extensions.search.embedding.semantic import SemanticIndex
from peer.knowledge.insights.recall import ignore_progress
from peer.knowledge.storage.index import NodeFilter
from soma_protocol.messages import Insight
from soma_protocol.records import replace
from tests.support import network as in_memory
from tests.support.peer_cli import PeerCli, make_network
from tests.support.servers.postgres import PASSWORD, PostgresServer, run_postgres

pytestmark = [pytest.mark.integration, pytest.mark.model]

NAMES = ("core", "scout", "librarian")
QUERY = "storage exhausted"
DISK = "no space is left on the disk"


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    with run_postgres() as running:
        yield running


@pytest.fixture
def url(server: PostgresServer) -> str:
    return server.create_database()


@pytest.fixture
def peer(tmp_path: Path, url: str) -> PeerCli:
    """Return three peers that use the server and have two notes, which are not indexed yet."""
    cli = make_network(tmp_path)
    for name in NAMES:
        cli("config", "set", "memory.postgres", url, "--as", name)
    cli("knowledge", "add", "--as", "core", DISK)
    cli("knowledge", "add", "--as", "core", "a poem about the sea")
    cli.tick_all(2)
    return cli


def index(peer: PeerCli, name: str) -> Any:
    (counts,) = peer("knowledge", "index", "--as", name, "--json").json["peers"]
    return counts


def recall_first(peer: PeerCli, query: str) -> Any:
    return peer("knowledge", "search", "--as", "scout", query, "--json").json["hits"][0]


def get_doctor_level(peer: PeerCli) -> str:
    checks = peer("doctor", "--as", "core", "--json").json["checks"]
    (level,) = [check["severity"] for check in checks if check["check"] == "core: shared index"]
    return str(level)


def test_concurrent_peers_embed_each_note_once(peer: PeerCli) -> None:
    peer.warm = False
    with ThreadPoolExecutor() as pool:
        counts = list(pool.map(lambda name: index(peer, name), NAMES))
    assert sum(entry["embedded"] for entry in counts) == 2
    assert sum(entry["copied"] for entry in counts) == 4
    assert recall_first(peer, QUERY)["text"] == DISK


def test_recall_finds_old_and_new_notes_during_an_outage(
    peer: PeerCli, server: PostgresServer
) -> None:
    """RECALL-11."""
    peer("knowledge", "index")
    assert get_doctor_level(peer) == "ok"
    with server.stopped():
        peer("knowledge", "add", "--as", "scout", "the cat sleeps")
        assert recall_first(peer, "napping kitten")["text"] == "the cat sleeps"
        assert recall_first(peer, QUERY)["text"] == DISK
        peer.tick_all(2)
        peer("knowledge", "index", code=1)
        assert get_doctor_level(peer) == "warn"
    assert index(peer, "core")["uploaded"] == 1


@pytest.mark.parametrize("during_outage", [False, True])
def test_erased_note_is_deleted_from_the_server(
    peer: PeerCli, server: PostgresServer, url: str, during_outage: bool
) -> None:
    """RECALL-9."""
    peer("knowledge", "index")
    item_id = recall_first(peer, QUERY)["id"]
    assert item_id in server.list_item_ids(url)
    peer("message", "erase", "--as", "core", item_id)
    if during_outage:
        with server.stopped():
            peer.tick_all(2)
        index(peer, "scout")
    else:
        peer.tick_all(2)
    assert len(server.list_item_ids(url) - {item_id}) == len(server.list_item_ids(url)) == 1


def test_leaving_the_server_recomputes_the_copied_vectors(peer: PeerCli) -> None:
    index(peer, "core")
    assert index(peer, "scout")["embedded"] == 0
    peer("config", "set", "memory.postgres", "--default", "--as", "scout")
    assert [index(peer, "scout")["embedded"] for _ in range(2)] == [2, 0]


def test_password_is_never_printed(peer: PeerCli, url: str) -> None:
    results = [peer("config", "show", "--as", "core", "--json")]
    setting = ("config", "set", "--as", "core", "memory.postgres")
    for password in (f"{PASSWORD}x", f"{PASSWORD}%zz"):
        results.append(peer(*setting, url.replace(PASSWORD, password)))
        results.append(peer("knowledge", "index", "--as", "core", code=1))
    results += [
        peer(*setting, url.replace(PASSWORD, password), code=2)
        for password in (f"x@{PASSWORD}", f"{PASSWORD}/x")
    ]
    assert not any(PASSWORD in result.stdout + result.stderr for result in results)


def test_direct_message_is_not_uploaded(server: PostgresServer, url: str) -> None:
    """RECALL-9."""
    network = in_memory.make_network("core", "scout")
    network.send("core", "scout", Insight(text="only for scout"))
    published = network.send("core", "all", Insight(text=DISK)).ids
    network.run_rounds(2)
    scout = network.peers["scout"]
    with closing(SemanticIndex(scout.home, shared=SharedIndex(url, scout.identity))) as semantic:
        semantic.embed_pending(10, ignore_progress)
        assert semantic.source.computed == 2
        assert semantic.source.upload_missing(range(10)) == 0
    assert server.list_item_ids(url) == set(published)


def test_direct_question_is_not_sent_to_the_server_as_a_query(
    peer: PeerCli, server: PostgresServer, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RECALL-9: the recipient looks for an answer while its local index is incomplete."""
    monkeypatch.setattr(model_search, "MAX_EMBEDDINGS_PER_CALL", 0)
    index(peer, "core")
    server.record_queries(url)
    question = ("--kind", "question", "Is space left on the disk?")
    peer("send", "scout", *question, "--as", "librarian")
    with Peer.open(home=str(peer.home), name="scout") as scout:
        scout.tick()
    assert len(server.query(url, "TABLE spy.queries")) == 0
    peer("tick", "--as", "librarian")
    assert DISK in peer("inbox", "--json", "--as", "librarian").stdout


@pytest.mark.parametrize("scale", [1, 0, 1e30])
def test_forged_vectors_do_not_outrank_the_real_match(url: str, scale: float) -> None:
    """RECALL-10."""
    network = in_memory.make_network("core")
    core = network.peers["core"]
    poems = [network.send("core", "all", Insight(text=f"poem {n}")).ids[0] for n in range(5)]
    network.send("core", "all", Insight(text=DISK))
    shared = SharedIndex(url, core.identity)
    with closing(SemanticIndex(core.home, shared=shared)) as semantic:
        query = load_embedder().embed([QUERY])[0]
        shared.put(dict.fromkeys([*poems, "invented"], query * scale))
        semantic.embed_pending(100, ignore_progress)
        cosines = semantic.search(QUERY, NodeFilter(), 10, ())
        expected = float(query @ load_embedder().embed([DISK])[0])
        assert max(cosines.values()) == pytest.approx(expected, abs=0.003)
        assert [vector @ query < expected for vector in shared.load(poems).values()] == [True] * 5


def test_hung_server_raises_instead_of_blocking(
    server: PostgresServer, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RECALL-11."""
    identity = in_memory.make_network("core").peers["core"].identity
    with closing(SharedIndex(url, identity)) as shared:
        shared.check()
        monkeypatch.setattr(postgres, "REQUEST_TIMEOUT_SECONDS", 0.2)
        with server.hung(url), pytest.raises(SharedIndexError):
            shared.load(["item"])


def test_clusters_and_networks_have_separate_tables() -> None:
    identity = in_memory.make_network("core").peers["core"].identity
    others = [replace(identity, cluster="other.eu"), replace(identity, network="other")]
    assert len({SharedIndex("", scope).table for scope in (identity, *others)}) == 3


@pytest.mark.parametrize("missing", ["psycopg", "pgvector", "extension"])
def test_missing_requirement_raises_shared_index_error(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    url = server.create_database(with_extension=missing != "extension")
    monkeypatch.setitem(sys.modules, missing, None)
    identity = in_memory.make_network("core").peers["core"].identity
    with pytest.raises(SharedIndexError):
        SharedIndex(url, identity).check()


@pytest.mark.parametrize(
    "reply", ["NULL::bytea", "'x'::bytea", "'\\x000100003f800000'::bytea", "7"]
)
def test_malformed_reply_is_ignored(server: PostgresServer, url: str, reply: str) -> None:
    """RECALL-10."""
    network = in_memory.make_network("core")
    core = network.peers["core"]
    [item_id] = network.send("core", "all", Insight(text=DISK)).ids
    shared = SharedIndex(url, core.identity)
    with closing(SemanticIndex(core.home, shared=shared)) as semantic:
        shared.put({item_id: load_embedder().embed([DISK])[0]})
        shared.close()
        # The database's owner can shadow the functions that the client calls.
        result_type = reply.partition("::")[2] or "int"
        for statement in (
            "CREATE SCHEMA fake",
            f"CREATE FUNCTION fake.vector_send(vector) RETURNS {result_type} RETURN {reply}",
            "CREATE FUNCTION fake.left(text, int) RETURNS int[] RETURN ARRAY[1]",
            "ALTER ROLE CURRENT_USER SET search_path = fake, public, pg_catalog",
        ):
            server.query(url, statement)
        semantic.search(QUERY, NodeFilter(), 10, ())
        semantic.embed_pending(10, ignore_progress)
        assert (semantic.source.copied, semantic.source.computed) == (0, 1)
