"""A cluster's shared vector index, in PostgreSQL with pgvector. Requires the `postgres` extra.

Each cluster has one table of item ids and embeddings. It holds no text, and nothing in it is
trusted: `peer.extensions.search.embedding.semantic` checks the results against the signed items in
the home.

The connection opens on first use. Every failure, including a server that stops responding, raises
`SharedIndexError`, whose message never contains the password.
"""

from __future__ import annotations

import hashlib
import socket
import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any

from peer.extensions.search.embedding import REVISION
from peer.extensions.search.embedding.model import DIMENSIONS
from peer.home.storage.paths import Identity
from peer.home.version import format_install_command
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from psycopg import Connection

    from peer.extensions.search.embedding.model import Array

CONNECT_TIMEOUT_SECONDS = 3
REQUEST_TIMEOUT_SECONDS = 10
_MAX_HNSW_RESULTS = 1_000  # pgvector's limit for `hnsw.ef_search`.
_MAX_LENGTH_ERROR = 0.01  # Embeddings have unit length, up to float16 rounding.
_MAX_REASON_CHARS = 200
_VECTOR_HEADER_BYTES = 4  # In the binary format, big-endian floats follow it.
_SETUP_LOCK = "soma_setup"


class SharedIndexError(SomaError):
    """The shared vector index cannot be used."""


class SharedIndex:
    """The embeddings of one cluster's published items, by item id.

    Attributes:
        table: The table's name, which depends on the network, the cluster and the model.
    """

    def __init__(self, url: str, identity: Identity) -> None:
        scope = f"{identity.network} {identity.cluster} {REVISION}"
        self.table = f"soma_vectors_{hashlib.sha256(scope.encode()).hexdigest()[:16]}"
        self._url = url
        self._connection: Connection[Any] | None = None

    def load(self, item_ids: Collection[str]) -> dict[str, Array]:
        """Return the embeddings that the server has for these items, without malformed ones."""
        import numpy as np

        requested = set(item_ids)
        rows = self._query(
            f"SELECT item_id::text, vector_send(embedding::vector({DIMENSIONS})) FROM {self.table}"
            " WHERE item_id = ANY(%s) AND embedding IS NOT NULL LIMIT %s",
            sorted(requested),
            len(requested),
        )
        vectors = {}
        for item_id, data in _filter_rows(rows, str, bytes):
            if item_id not in requested or len(data) != _VECTOR_HEADER_BYTES + 4 * DIMENSIONS:
                continue
            vector = np.frombuffer(data, ">f4", offset=_VECTOR_HEADER_BYTES).astype(np.float64)
            if abs(np.linalg.norm(vector) - 1) < _MAX_LENGTH_ERROR:
                vectors[item_id] = vector.astype(np.float32)
        return vectors

    def put(self, vectors: Mapping[str, Array]) -> None:
        """Store or replace embeddings, given by item id."""
        item_ids = sorted(vectors)  # One order for all writers prevents deadlocks.
        self._query(
            f"INSERT INTO {self.table} SELECT * FROM unnest(%s::text[], %s::text[]::vector[])"
            " ON CONFLICT (item_id) DO UPDATE SET embedding = excluded.embedding",
            item_ids,
            [_format_vector(vectors[item_id]) for item_id in item_ids],
        )

    def delete(self, item_ids: Collection[str]) -> None:
        """Delete the embeddings of these items, if the server has them."""
        self._query(f"DELETE FROM {self.table} WHERE item_id = ANY(%s)", sorted(item_ids))

    def find_nearest(self, vector: Array, limit: int) -> list[str]:
        """Return the ids of the items nearest to a unit vector, nearest first.

        The search is approximate up to a limit of 1,000. Beyond that, it scans the whole table.
        """
        distance = "embedding <=> %s::vector"
        if limit > _MAX_HNSW_RESULTS:
            distance = f"({distance}) + 0"  # The planner uses no index for this expression.
        else:
            self._query("SELECT set_config('hnsw.ef_search', %s, false)", str(limit))
        rows = self._query(
            f"SELECT left(item_id, 100) FROM {self.table} WHERE item_id IS NOT NULL"
            f" ORDER BY {distance} LIMIT %s",
            _format_vector(vector),
            limit,
        )
        return [item_id for (item_id,) in _filter_rows(rows[:limit], str)]

    def check(self) -> None:
        """Raise `SharedIndexError` unless the table exists or can be created, and is writable."""
        self.delete(())
        self.put({})

    @contextmanager
    def lock(self, name: str | None = None) -> Iterator[None]:
        """Hold a lock on the server, by default the one for computing the cluster's embeddings."""
        self._query("BEGIN")
        try:
            # This releases the lock of a laptop that goes to sleep.
            self._query("SET LOCAL idle_in_transaction_session_timeout = '60s'")
            self._query("SELECT pg_advisory_xact_lock(hashtext(%s))", name or self.table)
            yield
        except BaseException:
            # Closing rolls back and releases the lock, also after Ctrl-C.
            self.close()
            raise
        self._query("COMMIT")

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _query(self, sql: str, *values: object) -> list[Any]:
        if self._connection is None:
            self._connection = _connect(self._url)
            self._create_table()
        import psycopg

        try:
            with _limit_time(self._connection):
                cursor = self._connection.execute(sql.encode(), values)
                return cursor.fetchall() if cursor.description else []
        except (psycopg.Error, ValueError, RecursionError) as error:  # Or an undecodable reply.
            self.close()
            raise _make_error(str(error)) from None

    def _create_table(self) -> None:
        if self._has_table():
            return
        with self.lock(_SETUP_LOCK):
            self._query("CREATE EXTENSION IF NOT EXISTS vector")
            self._query(
                f"CREATE TABLE IF NOT EXISTS {self.table}"
                f" (item_id text PRIMARY KEY, embedding vector({DIMENSIONS}) NOT NULL)"
            )
            self._query(
                f"CREATE INDEX IF NOT EXISTS {self.table}_nearest ON {self.table}"
                " USING hnsw (embedding vector_cosine_ops)"
            )

    def _has_table(self) -> bool:
        return self._query("SELECT to_regclass(%s) IS NOT NULL", self.table) == [(True,)]


def open_shared_index(url: str, identity: Identity) -> SharedIndex | None:
    """Return the index at the URL of the setting `memory.postgres`, or None if that is empty."""
    return SharedIndex(url, identity) if url else None


def _filter_rows(rows: list[Any], *types: type) -> list[Any]:
    """Return the rows whose columns have these types. The server can reply with any others."""
    return [row for row in rows if tuple(map(type, row)) == types]


def _import_extra(name: str) -> Any:
    try:
        return import_module(name)
    except ImportError:
        raise SharedIndexError(
            f"the shared index needs {name}", f"run `{format_install_command('postgres')}`"
        ) from None


def _format_vector(vector: Array) -> str:
    return str(_import_extra("pgvector").Vector(vector).to_text())


def _connect(url: str) -> Connection[Any]:
    _import_extra("pgvector")
    _import_extra("psycopg")
    import psycopg

    try:
        return psycopg.connect(
            url,
            autocommit=True,
            connect_timeout=CONNECT_TIMEOUT_SECONDS,
            prepare_threshold=None,
            client_encoding="utf8",
        )
    except psycopg.ProgrammingError, UnicodeError:  # The parser's messages quote the password.
        raise _make_error("the URL is invalid") from None
    except psycopg.Error as error:
        raise _make_error(str(error)) from None


@contextmanager
def _limit_time(connection: Connection[Any]) -> Iterator[None]:
    """Break the connection if a request takes too long. A hung server enforces no timeout."""
    with socket.socket(fileno=socket.dup(connection.fileno())) as duplicate:

        def disconnect() -> None:
            with suppress(OSError):
                duplicate.shutdown(socket.SHUT_RDWR)

        timer = threading.Timer(REQUEST_TIMEOUT_SECONDS, disconnect)
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()


def _make_error(reason: str) -> SharedIndexError:
    printable = "".join(filter(str.isprintable, reason.partition("\n")[0]))
    summary = " ".join(printable.removeprefix("connection failed: ").split())
    return SharedIndexError(
        f"the shared index is unavailable ({summary[:_MAX_REASON_CHARS]})",
        "check the PostgreSQL server and the setting `memory.postgres`",
    )
