"""Special files in a real shared folder never make a tick hang, fail, follow links or fill memory.

Covered are links, FIFOs, sockets, devices, 10 GB sparse files, swapped files and folders,
unreadable files, unusual names, and an inbox full of junk.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import stat
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from peer.bus.mail.attachments import AttachmentSource
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from soma_protocol.messages import Note
from soma_registry import layout
from tests.support import homes
from tests.support.network import CLUSTER, FolderNetwork, make_insight, run_tick, send_items
from tests.support.peer_cli import PeerCli
from tests.support.peer_cli import make_network as make_cli_network
from tests.support.strategies import pairwise_params

TEN_GB = 10 * 1000**3
DATA = b"attached"
FILE = sha256(DATA).hexdigest()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(os.name == "nt", reason="needs POSIX file types"),
]


@pytest.fixture(autouse=True)
def _use_content_as_ciphertext(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the tests choose the bytes of each blob, which are opaque to delivery."""
    monkeypatch.setattr("peer.bus.mail.attachments.encrypt_parts", lambda _key, parts: parts)


@pytest.fixture
def network(tmp_path: Path) -> Iterator[FolderNetwork]:
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    yield network
    network.close()


def _get_secret_file() -> Path:
    """Return a private file of the user, outside the shared folder."""
    secret = Path(os.environ["HOME"], "secret")
    if not secret.exists():
        secret.write_bytes(b"mine")
    return secret


def _make_symlink(path: Path) -> None:
    path.symlink_to(_get_secret_file())


def _make_dangling_symlink(path: Path) -> None:
    path.symlink_to("nowhere")


def _make_hard_link(path: Path) -> None:
    os.link(_get_secret_file(), path)


def _make_fifo(path: Path) -> None:
    os.mkfifo(path)


def _make_socket(path: Path) -> None:
    previous_dir = os.getcwd()
    os.chdir(path.parent)  # Socket paths have a short length limit.
    try:
        with socket.socket(socket.AF_UNIX) as server:
            server.bind(path.name)
    finally:
        os.chdir(previous_dir)


def _get_device_maker(minor: int) -> Callable[[Path], None]:
    def make(path: Path) -> None:
        try:
            os.mknod(path, stat.S_IFCHR | 0o666, os.makedev(1, minor))
        except PermissionError:
            pytest.skip("creating devices requires root")

    return make


def _make_sparse_file(path: Path) -> None:
    with path.open("wb") as file:
        file.truncate(TEN_GB)


def _make_folder(path: Path) -> None:
    (path / "a" / "b").mkdir(parents=True)
    (path / "a" / "file").write_bytes(b"x")


def _make_deep_folder(path: Path) -> None:
    (path / "/".join("d" * 60)).mkdir(parents=True)


def _make_unreadable_file(path: Path) -> None:
    path.write_bytes(b"{}")
    path.chmod(0)


SPECIAL: dict[str, Callable[[Path], None]] = {
    "symbolic link": _make_symlink,
    "dangling link": _make_dangling_symlink,
    "hard link": _make_hard_link,
    "FIFO": _make_fifo,
    "socket": _make_socket,
    "zero device": _get_device_maker(5),
    "full device": _get_device_maker(7),
    "sparse": _make_sparse_file,
    "folder": _make_folder,
    "deep folder": _make_deep_folder,
    "unreadable": _make_unreadable_file,
}
ENDLESS = ("sparse", "zero device")
LOCATIONS = (
    "message",
    "next message",
    "heartbeat",
    "own heartbeat",
    "receipt",
    "own receipt",
    "feed",
    "order",
    "roster",
    "mail",
    "card",
    "attachment",
    "stale attachment",
)


def _measure_peak_bytes(action: Callable[[], object]) -> int:
    """Return the peak memory that Python allocates while running `action`."""
    tracemalloc.start()
    try:
        action()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def _get_location_path(network: FolderNetwork, location: str) -> Path:
    core = homes.get_epoch(network.peers["core"])[:8]
    return (
        Path(network.share)
        / {
            "message": f"{layout.inbox_folder('scout')}/core.{core}.1.page",
            "next message": f"{layout.inbox_folder('scout')}/core.{core}.2.page",
            "heartbeat": layout.heartbeat_path("core"),
            "own heartbeat": layout.heartbeat_path("scout"),
            "receipt": layout.receipt_path("core", CLUSTER, "scout"),
            "own receipt": layout.receipt_path("scout", CLUSTER, "core"),
            "feed": f"{layout.feed_folder('core')}/{core}.1.page",
            "order": f"{layout.ORDERS}/0123456789abcdef.json",
            "roster": f"{layout.CHARTER}/9.roster.01234567.json",
            "mail": f"{layout.mail_folder('core', 'scout')}/{core}.1.page",
            "card": layout.card_path("core"),
            "attachment": f"{layout.blobs_folder('core')}/{FILE}",
            "stale attachment": f"{layout.blobs_folder('core')}/{'0' * 64}",
        }[location]
    )


# Every kind and location is covered. The check runs half of the pairs, and `make floods` all.
PAIRS = [
    pair
    for index, pair in enumerate(pairwise_params(SPECIAL, LOCATIONS))
    if not pair.marks or index % 2 or "JUNK" in os.environ
]


@pytest.mark.parametrize(("kind", "location"), PAIRS)
def test_special_file_in_place_of_a_document_is_not_followed_and_delivery_continues(
    network: FolderNetwork, kind: str, location: str
) -> None:
    """PAGE-13, LAYOUT-9, TICK-2, SHARE-2, SHARE-5."""
    for author, recipient in (("core", "scout"), ("scout", "core")):
        files = [AttachmentSource("data", lambda: [DATA])]
        send_items(network.peers[author], [recipient], [Note(text="message")], files=files)
        send_items(network.peers[author], ["all"], [make_insight("published")])
    path = _get_location_path(network, location)
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.exists():
        path.unlink()
    SPECIAL[kind](path)
    if kind in ENDLESS:
        assert _measure_peak_bytes(lambda: network.run_rounds(5)) < 20_000_000
    else:
        network.run_rounds(5)
    assert homes.list_processed_texts(network.peers["scout"]) == [
        "core: message",
        "core: published",
    ]
    assert homes.list_processed_texts(network.peers["core"]) == [
        "scout: message",
        "scout: published",
    ]
    for peer in network.peers.values():
        assert peer.blobs.list_sizes() == {FILE: len(DATA)}
    assert not list(Path(network.share).glob(f"peers/*/blobs/{FILE}"))
    assert _get_secret_file().read_bytes() == b"mine"


@pytest.mark.parametrize(
    ("kind", "location"),
    pairwise_params(
        ["symbolic link", "FIFO", "socket", "sparse", "file"],
        ["inbox", "outbox", "outbox/feed", "outbox/mail", "receipts", f"receipts/{CLUSTER}", ""],
    ),
)
def test_special_file_in_place_of_a_folder_is_replaced_and_delivery_continues(
    network: FolderNetwork, kind: str, location: str
) -> None:
    """LAYOUT-7, PAGE-13, TICK-2."""
    send_items(network.peers["core"], ["scout"], [Note(text="message")])
    send_items(network.peers["scout"], ["core"], [Note(text="message")])
    path = Path(network.share, layout.peer_folder("scout"), location)
    if path.exists():
        shutil.rmtree(path)
    make = {**SPECIAL, "file": lambda path: path.write_bytes(b"x")}[kind]
    make(path)
    network.run_rounds(6)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: message"]
    assert homes.list_processed_texts(network.peers["core"]) == ["scout: message"]


NAMES = (
    b"new\nline.page",
    b"bell\x07.page",
    b"\x1b]0;title\x07\x1b[2J.page",
    b"tab\there",
    b"\x7f",
    b"\xff\xfe.page",
    b"core.\xc3\xa4.1.page",
    b"x" * 255,
    "\u202egepag".encode(),
    b"-rf",
    b" ",
    b"a b",
    b"*",
    b"$(touch x)",
    b"core.aaaaaaaa.1.page\n",
    b"CON",
    b"nul.page",
    b"..page",
    b"...",
    "\u0441ore.aaaaaaaa.1.page".encode(),
    b"CORE.aaaaaaaa.1.page",
    b"core.aaaaaaaa.01.page",
    b"core.aaaaaaaa.99999999999999999.page",
    b"core.aaaaaaaa.-1.page",
    b"core.aaaaaaaa.1.page ",
)
FOLDERS = (
    "peers/scout/inbox",
    "peers/scout/outbox/feed",
    "charter",
    "orders",
    "peers",
    "",
    f"peers/scout/receipts/{CLUSTER}",
    "peers/core/outbox/mail/scout",
)


@pytest.mark.parametrize("folder", FOLDERS)
def test_files_with_unusual_names_are_ignored_and_left_in_place(
    network: FolderNetwork, folder: str
) -> None:
    """LAYOUT-1."""
    folder_path = os.path.join(os.fsencode(network.share), folder.encode())
    os.makedirs(folder_path, exist_ok=True)
    for name in NAMES:
        with open(os.path.join(folder_path, name), "wb") as file:
            file.write(b"{}")
    send_items(network.peers["core"], ["scout"], [Note(text="message")])
    network.run_rounds(3)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: message"]
    assert [homes.list_quarantined(peer) for peer in network.peers.values()] == [[], []]
    assert set(NAMES) <= set(os.listdir(folder_path)), "unknown files must be left alone"


def test_commands_escape_control_characters_from_file_names_and_contents(tmp_path: Path) -> None:
    """LAYOUT-1."""
    cli = make_cli_network(tmp_path)
    inbox = cli.share / layout.inbox_folder("scout")
    for name in NAMES:
        (inbox / os.fsdecode(name)).write_bytes(b"{}")
    (inbox / "core.aaaaaaaa.1.page").write_bytes(b'{"\x1b[2J\x07":1}')
    (cli.share / layout.ORDERS / "0123456789abcdef.json").write_bytes(b"\x1b[2J")
    for _ in range(2):
        cli("tick", "--as", "scout")
    for command in (
        ("tick",),
        ("status",),
        (
            "member",
            "list",
        ),
        (
            "status",
            "attention",
        ),
        ("doctor",),
        ("inbox",),
        ("message", "quarantine", "list"),
        ("message", "quarantine", "list", "1"),
        ("message", "quarantine", "list", "2"),
    ):
        for extra in ((), ("--json",)):
            result = cli.run([*command, "--as", "scout", *extra])
            assert result.exit_code == 0, result
            for text in (result.stdout, result.stderr):
                assert not [
                    char
                    for char in text
                    if char != "\n" and (char < " " or "\x7f" <= char < "\xa0")
                ]


# `make floods` makes 200,000 of each.
JUNK_FILES = int(os.environ.get("JUNK", "20000"))


@pytest.fixture(scope="module")
def memory() -> Iterator[Path]:
    """Return a directory on a RAM disk, where many files can be created quickly."""
    location = Path("/dev/shm")
    if not os.access(location, os.W_OK):
        pytest.skip("no memory-backed disk here")
    folder = location / f"soma-junk-{os.getpid()}"
    folder.mkdir()
    yield folder
    shutil.rmtree(folder)


def _fill_with_junk(inbox: Path, name_pattern: str) -> None:
    handle = os.open(inbox, os.O_RDONLY)
    try:
        for number in range(1, JUNK_FILES + 1):
            os.close(os.open(name_pattern.format(number), os.O_CREAT | os.O_WRONLY, dir_fd=handle))
    finally:
        os.close(handle)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("name_pattern", "ticks", "pages"),
    [
        # A tick removes 5,000 files. Hidden files are removed from the second tick on.
        pytest.param(
            "0junk{}", JUNK_FILES // 5_000, "no", id="invalid names", marks=pytest.mark.slow
        ),
        pytest.param(".core.{}", JUNK_FILES // 5_000 + 1, "no", id="hidden names"),
        # A tick reads 100,000 files. An empty one is removed on its second read.
        pytest.param(
            "core.abcdefgh.{}.page",
            5 if JUNK_FILES == 200_000 else 2,
            "messages",
            id="names of messages",
            marks=pytest.mark.slow,
        ),
    ],
)
def test_inbox_with_thousands_of_junk_files_is_cleared_in_bounded_ticks(
    memory: Path, name_pattern: str, ticks: int, pages: str
) -> None:
    """PAGE-16, PAGE-14, PAGE-15."""
    base = memory / name_pattern[:4]
    base.mkdir()
    cli = make_cli_network(base)
    inbox = cli.share / layout.inbox_folder("scout")
    _fill_with_junk(inbox, name_pattern)
    cli("send", "--as", "core", "scout", "message")
    problems, peak_mib = _tick_in_subprocess(cli)
    assert peak_mib < 200
    backlog_reports = [
        problem
        for problem in problems
        if "inbox" in problem and ("deferred" in problem or "junk files" in problem)
    ]
    assert backlog_reports or (JUNK_FILES <= 100_000 and "messages" in pages)
    assert len(problems) <= 1_001
    scout = open_peer(*select_identity(str(cli.home), "peers", "scout", None))
    assert homes.list_processed_texts(scout) == ["core: message"]
    for _ in range(ticks - 1):
        assert os.listdir(inbox), "the inbox was cleared sooner than expected"
        run_tick(scout)
    assert not os.listdir(inbox)
    assert run_tick(scout).problems == []
    assert len(homes.list_quarantined(scout)) <= 10_000
    assert os.path.getsize(homes.get_database(scout).path) < 100_000_000
    scout.home.close()


# The peak that `getrusage` reports includes memory from before `exec`, so /proc is used.
_MEASURED = r"""
import atexit, re, runpy, sys
def report_peak():
    with open("/proc/self/status") as file:
        print(re.search(r"VmHWM:\s+(\d+) kB", file.read())[1], file=sys.stderr)
atexit.register(report_peak)
runpy.run_module("peer", run_name="__main__", alter_sys=True)
"""


def _tick_in_subprocess(cli: PeerCli) -> tuple[list[str], float]:
    """Run `peer tick`, and return its problems and its peak memory in MiB."""
    process = subprocess.run(
        [sys.executable, "-c", _MEASURED, "tick", "--as", "scout", "--json"],
        capture_output=True,
        env=cli.environment,
    )
    assert process.returncode == 0, process.stderr
    problems: list[str] = json.loads(process.stdout)["problems"]
    return problems, int(process.stderr.split()[-1]) / 1024
