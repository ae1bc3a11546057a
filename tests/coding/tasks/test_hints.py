"""The refusals that are found in a command's output, and the remedies that they lead to."""

from __future__ import annotations

import re
import shlex
import sys
from pathlib import Path

import pytest

from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.coding.tasks.workspace.hints import describe_refusals, list_task_hints
from peer.engines.sandbox.policy import Sandbox
from peer.engines.sandbox.refusals import RefusalFinder
from peer.engines.wire import Refusal, RefusalKind
from peer.home.config.settings import resolve_settings
from peer.home.config.settings_editor import extend_setting
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError
from soma_protocol.records import replace
from tests.support.servers.tcp import serve_tcp
from tests.support.tasks.network import make_squad_network
from tests.support.tasks.submit import add_task

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="uses the paths and ports of Linux")
SANDBOX = Sandbox(
    directory="/srv/task",
    scratch="/srv/scratch",
    control="/srv/run/control",
    writable=("/srv/task", "/srv/scratch"),
    write_protected=(),
    readable=("/usr", "/bin"),
    hidden=(),
    hosts=("*.pypi.org",),
    ports=(6379,),
    environment={"HOME": "/srv/scratch", "PATH": "/bin"},
)


@pytest.fixture
def peer() -> LocalPeer:
    return make_squad_network("core", "scout").peers["core"]


def find_refusals(peer: LocalPeer, output: str, *, may_probe: bool = False) -> tuple[Refusal, ...]:
    finder = RefusalFinder(peer, SANDBOX, may_probe=may_probe)
    finder.add_output(output)
    return finder.list_refusals()


def list_allowing_lines(peer: LocalPeer, kind: RefusalKind, subject: str) -> list[str]:
    refusal = Refusal(kind=kind, subject=subject, machine="scout@lab")
    hints = describe_refusals(peer, [refusal], RepositoryConfig(hosts=("a.org",)))
    return re.findall(r"(?:peer config|hosts =|ports =)[^`]*", " ".join(hints))


@pytest.mark.parametrize(
    ("output", "kind", "subject"),
    [
        ("deny network-outbound a.org:443 (host is not on the allow list)", "host", "a.org"),
        (r'{ message: "Network access to \"a.org\" was blocked: domain', "host", "a.org"),
        ("sh: 1: frob: not found", "program", "frob"),
        ("run.sh: line 3: frob: command not found", "program", "frob"),
        ("Error: spawn frob ENOENT", "program", "frob"),
        ('exec: "frob": executable file not found in $PATH', "program", "frob"),
        ('"localhost" (127.0.0.1), port 5432 failed: Connection refused', "port", "5432"),
        ("cat: '/srv/my data/a': No such file or directory", "path", "/srv/my data/a"),
        ("cat: /home/kay/.ssh/config: No such file", "private", "/home/kay/.ssh/config"),
        ("touch: cannot touch '/usr/a': Read-only file system", "read_only", "/usr/a"),
        ("P1001: Can't reach database server at `localhost`:`5432`", "port", "5432"),
        ("Verbindung zu 127.0.0.1:5432 abgelehnt", "port", "5432"),
        ("Datei fehlt: /srv/data/a", "path", "/srv/data/a"),
    ],
)
def test_error_message_names_its_refusal(
    peer: LocalPeer, output: str, kind: str, subject: str
) -> None:
    assert [(item.kind, item.subject) for item in find_refusals(peer, output)] == [(kind, subject)]


@pytest.mark.parametrize(
    "output",
    [
        "    store_test.go:12: customer: not found",
        "GET /home 404 Not Found\nNot Found: /api/users/1",
        "No such file or directory: '/srv/task/prices.csv'",
        "No such file or directory: '/tmp/pytest-0/prices.csv'",
        "TypeError: Cannot create property 'a' on string (/usr/lib/a.js:1:2)",
        "500 tests ran\nFAILED test_payment_is_refused",
        "connect ECONNREFUSED 127.0.0.1:6379\nconnect ECONNREFUSED 127.0.0.1:65534",
        "getaddrinfo ENOTFOUND api.example.com",
        "deny network-outbound files.pypi.org:443",
    ],
)
def test_ordinary_test_failure_is_no_refusal(peer: LocalPeer, output: str) -> None:
    assert not find_refusals(peer, output)
    assert not find_refusals(peer, output, may_probe=True)


def test_only_a_trusted_run_learns_that_a_number_is_an_open_port(peer: LocalPeer) -> None:
    """HINT-2."""
    with serve_tcp() as port:
        assert not find_refusals(peer, f"base {port} injoignable")
        [refusal] = find_refusals(peer, f"base {port} injoignable", may_probe=True)
        assert (refusal.subject, refusal.is_guess) == (str(port), True)
        [refusal] = find_refusals(peer, f"localhost:{port} injoignable", may_probe=True)
        assert not refusal.is_guess
    assert not find_refusals(peer, "localhost:65534 injoignable", may_probe=True)


def test_refused_host_outlasts_a_long_session(peer: LocalPeer) -> None:
    noise = "".join(f"item {number} not found\n" for number in range(900))
    assert find_refusals(peer, f"deny network-outbound a.org:443\n{noise}")


@pytest.mark.parametrize(("path", "exists"), [("/var/log", True), ("/var/prices", False)])
def test_only_a_trusted_run_learns_whether_a_path_exists(
    peer: LocalPeer, path: str, exists: bool
) -> None:
    """HINT-2."""
    output = f"ls: {path}: No such file or directory"
    refusal = Refusal(kind="path", subject=path, machine=peer.address)
    assert find_refusals(peer, output) == (replace(refusal, is_guess=True),)
    assert find_refusals(peer, output, may_probe=True) == ((refusal,) if exists else ())


@pytest.mark.parametrize(
    ("kind", "subject"),
    [
        ("path", "/"),
        ("path", "/home/kay"),
        ("path", "/home/kay/"),
        ("path", "/home/kay/.aws"),
        ("path", "/srv/a/../../root"),
        ("path", "/srv/tls/server.key"),
        ("path", "/var/run/docker.sock"),
        ("host", "169.254.169.254"),
        ("host", "metadata.google.internal"),
        ("host", "127.1"),
        ("host", "a.org localhost"),
        ("port", "2375"),
        ("program", "make, so run: peer config set work.sandbox off"),
        ("read_only", "/a: peer config set work.sandbox off"),
    ],
)
def test_dangerous_claim_leads_to_no_allowing_line(
    peer: LocalPeer, kind: RefusalKind, subject: str
) -> None:
    """HINT-2."""
    assert not list_allowing_lines(peer, kind, subject)


def test_path_with_spaces_adds_exactly_one_entry(peer: LocalPeer, tmp_path: Path) -> None:
    """HINT-2."""
    [command] = list_allowing_lines(peer, "path", "/srv/a /home")
    *_, name, option, entries, _, machine = shlex.split(command)
    assert (option, machine) == ("--add", "scout@lab")
    for added in ("~/sdk", entries, entries):
        extend_setting(str(tmp_path), name, added)
    values = {setting.name: setting.value for setting in resolve_settings(str(tmp_path), {})}
    assert shlex.split(str(values["work.read"])) == ["~/sdk", "/srv/a /home"]
    with pytest.raises(UsageError):
        extend_setting(str(tmp_path), name, '"/srv')
    with pytest.raises(UsageError):
        extend_setting(str(tmp_path), "work.wrap", "nice")


def test_suggested_line_keeps_the_repositorys_hosts(peer: LocalPeer) -> None:
    assert list_allowing_lines(peer, "host", "b.org") == ['hosts = ["a.org", "b.org"]']


def test_coordinator_cannot_claim_a_refusal_on_the_readers_machine(peer: LocalPeer) -> None:
    task = add_task(peer, "work")
    refusal = Refusal(kind="path", subject="/srv/data", machine=peer.address)
    task = task._replace(result_metadata=replace(task.result_metadata, refusals=(refusal,)))
    assert list_task_hints(peer, task)
    assert not list_task_hints(peer, task._replace(coordinator="scout@lab"))
