"""A real PostgreSQL server with pgvector, from `make postgres` or from the system.

Without one the tests are skipped, unless REQUIRE_POSTGRES is set.
"""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.servers.ports import reserve_port

PASSWORD = "test-password"
_PROGRAMS = Path(__file__).parents[3] / "build" / "postgres" / "bin"
_NOBODY = 65534


class PostgresServer:
    """A server on 127.0.0.1, set up as the guide describes."""

    def __init__(self, programs: Path, directory: Path) -> None:
        self._programs = programs
        self._directory = directory
        self._port = str(reserve_port())
        self._psycopg = pytest.importorskip("psycopg")
        self._admin_url = f"host={directory} port={self._port} user=admin dbname="
        options = ("-U", "admin", "--auth-local=trust", "--auth-host=scram-sha-256", "--no-sync")
        assert self._launch("initdb", *options).wait() == 0
        self.start()

    def start(self) -> None:
        options = ("-F", "-h", "127.0.0.1", "-p", self._port, "-k", str(self._directory))
        self._process = self._launch("postgres", *options, "-c", "log_min_messages=fatal")
        probe = [str(self._programs / "pg_isready"), "-q", "-d", f"{self._admin_url}postgres"]
        wait_until(lambda: subprocess.run(probe).returncode == 0)

    def stop(self) -> None:
        self._process.send_signal(signal.SIGINT)
        self._process.wait()

    @contextmanager
    def stopped(self) -> Iterator[None]:
        self.stop()
        try:
            yield
        finally:
            self.start()

    @contextmanager
    def hung(self, url: str) -> Iterator[None]:
        """Suspend the server processes of the other open connections to a database."""
        rows = self.query(
            url,
            "SELECT pid FROM pg_stat_activity WHERE usename = user AND pid <> pg_backend_pid()",
        )
        processes = [psutil.Process(pid) for (pid,) in rows]
        for process in processes:
            process.suspend()
        try:
            yield
        finally:
            for process in processes:
                process.resume()

    def create_database(self, *, with_extension: bool = True) -> str:
        """Create a database with an unprivileged owner, and return its URL."""
        name = f"soma_{secrets.token_hex(4)}"
        self.query(f"{self._admin_url}postgres", f"CREATE USER {name} PASSWORD '{PASSWORD}'")
        self.query(f"{self._admin_url}postgres", f"CREATE DATABASE {name} OWNER {name}")
        if with_extension:
            self.query(f"{self._admin_url}{name}", "CREATE EXTENSION vector")
        return f"postgresql://{name}:{PASSWORD}@127.0.0.1:{self._port}/{name}"

    def query(self, url: str, sql: str) -> list[Any]:
        with self._psycopg.connect(url, autocommit=True) as connection:
            cursor = connection.execute(sql)
            return list(cursor) if cursor.description else []

    def record_queries(self, url: str) -> None:
        """Make a database store the vector of every search in the table `spy.queries`."""
        for statement in (
            "CREATE SCHEMA spy",
            "CREATE TABLE spy.queries (embedding vector)",
            (
                "CREATE FUNCTION spy.record(vector, vector) RETURNS float LANGUAGE sql"
                " AS 'INSERT INTO spy.queries VALUES ($2) RETURNING 0.0'"
            ),
            "CREATE OPERATOR spy.<=> (LEFTARG = vector, RIGHTARG = vector, FUNCTION = spy.record)",
            "ALTER ROLE CURRENT_USER SET search_path = spy, public",
        ):
            self.query(url, statement)

    def list_item_ids(self, url: str) -> set[str]:
        tables = self.query(url, "SELECT tablename FROM pg_tables WHERE tableowner = user")
        return {row[0] for (name,) in tables for row in self.query(url, f"TABLE {name}")}

    def _launch(self, program: str, *options: str) -> subprocess.Popen[bytes]:
        command = [str(self._programs / program), "-D", str(self._directory / "data"), *options]
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root, and another account may be unable to reach the
            # checkout. A user namespace changes the user id but keeps the access.
            command = ["unshare", f"--map-user={_NOBODY}", f"--map-group={_NOBODY}", *command]
        return ChildProcess(command, stdout=subprocess.DEVNULL, cwd=self._directory)


@contextmanager
def run_postgres() -> Iterator[PostgresServer]:
    """Start a server in a temporary directory, and remove both afterwards."""
    programs = _find_programs()
    if programs is None:
        assert not os.environ.get("REQUIRE_POSTGRES")
        pytest.skip("needs PostgreSQL with pgvector; run `make postgres`")
    with tempfile.TemporaryDirectory() as directory:
        server = PostgresServer(programs, Path(directory))
        try:
            yield server
        finally:
            server.stop()


def _find_programs() -> Path | None:
    config = shutil.which("pg_config", path=_PROGRAMS) or shutil.which("pg_config")
    if config is None or os.name != "posix":
        return None
    output = subprocess.check_output([config, "--bindir", "--sharedir"], text=True)
    programs, shared = map(Path, output.splitlines())
    return programs if (shared / "extension" / "vector.control").exists() else None
