"""Files that are none, on a real folder: no tick hangs, follows, fills the memory or fails.

Links, FIFOs, sockets, devices, sparse files of 10 GB, folders for files and files for folders,
unreadable files, names of every kind, and a crowd of junk files in one inbox.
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

from peer.core.context import open_peer
from peer.mail.attachments import AttachmentSource
from peer.storage.paths import select_identity
from soma_protocol.messages import Note
from soma_registry import layout
from tests.support import homes
from tests.support.network import CLUSTER, FolderNetwork, make_insight, run_tick, send_items
from tests.support.peer_cli import PeerCli
from tests.support.peer_cli import make_network as typed
from tests.support.strategies import pairwise_params

TEN_GB = 10 * 1000**3
DATA = b"attached"
FILE = sha256(DATA).hexdigest()
pytestmark = pytest.mark.skipif(os.name == "nt", reason="made with POSIX calls")


@pytest.fixture
def network(tmp_path: Path) -> Iterator[FolderNetwork]:
    made = FolderNetwork(tmp_path)
    made.run_rounds(2)
    yield made
    made.close()


def _secret() -> Path:
    """A file of the person's own, outside the share."""
    secret = Path(os.environ["HOME"], "secret")
    if not secret.exists():
        secret.write_bytes(b"mine")
    return secret


def _symbolic(path: Path) -> None:
    path.symlink_to(_secret())


def _dangling(path: Path) -> None:
    path.symlink_to("nowhere")


def _hard(path: Path) -> None:
    os.link(_secret(), path)


def _fifo(path: Path) -> None:
    os.mkfifo(path)


def _socket(path: Path) -> None:
    here = os.getcwd()
    os.chdir(path.parent)  # the address of a socket is short
    try:
        with socket.socket(socket.AF_UNIX) as made:
            made.bind(path.name)
    finally:
        os.chdir(here)


def _device(minor: int) -> Callable[[Path], None]:
    def make(path: Path) -> None:
        try:
            os.mknod(path, stat.S_IFCHR | 0o666, os.makedev(1, minor))
        except PermissionError:
            pytest.skip("devices are made by root")

    return make


def _sparse(path: Path) -> None:
    with path.open("wb") as file:
        file.truncate(TEN_GB)


def _folder(path: Path) -> None:
    (path / "a" / "b").mkdir(parents=True)
    (path / "a" / "file").write_bytes(b"x")


def _deep(path: Path) -> None:
    (path / "/".join("d" * 60)).mkdir(parents=True)


def _unreadable(path: Path) -> None:
    path.write_bytes(b"{}")
    path.chmod(0)


SPECIAL: dict[str, Callable[[Path], None]] = {
    "symbolic link": _symbolic,
    "dangling link": _dangling,
    "hard link": _hard,
    "FIFO": _fifo,
    "socket": _socket,
    "zero device": _device(5),
    "full device": _device(7),
    "sparse": _sparse,
    "folder": _folder,
    "deep folder": _deep,
    "unreadable": _unreadable,
}
ENDLESS = ("sparse", "zero device")
PLACES = (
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


def _peak_bytes(work: Callable[[], object]) -> int:
    """The most memory that Python held at once for this."""
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def _path(network: FolderNetwork, place: str) -> Path:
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
        }[place]
    )


# Every kind and every place; the check has half of their pairs, `make floods` all.
PAIRS = [
    pair
    for at, pair in enumerate(pairwise_params(SPECIAL, PLACES))
    if not pair.marks or at % 2 or "JUNK" in os.environ
]


@pytest.mark.parametrize(("kind", "place"), PAIRS)
def test_whatever_stands_in_a_files_place(network: FolderNetwork, kind: str, place: str) -> None:
    """PAGE-13, LAYOUT-9, SHARE-2, SHARE-6, SHARE-7, TICK-3: all goes on; nothing is followed."""
    for author, reader in (("core", "scout"), ("scout", "core")):
        files = [AttachmentSource("data", lambda: [DATA])]
        send_items(network.peers[author], [reader], [Note(text="message")], files=files)
        send_items(network.peers[author], ["all"], [make_insight("published")])
    path = _path(network, place)
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.exists():
        path.unlink()
    SPECIAL[kind](path)
    if kind in ENDLESS:
        assert _peak_bytes(lambda: network.run_rounds(5)) < 20_000_000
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
    assert _secret().read_bytes() == b"mine"


@pytest.mark.parametrize(
    ("kind", "place"),
    pairwise_params(
        ["symbolic link", "FIFO", "socket", "sparse", "file"],
        ["inbox", "outbox", "outbox/feed", "outbox/mail", "receipts", f"receipts/{CLUSTER}", ""],
    ),
)
def test_whatever_stands_in_a_folders_place(network: FolderNetwork, kind: str, place: str) -> None:
    """LAYOUT-7, PAGE-13, TICK-3: the owner makes way for it, and nothing is lost."""
    send_items(network.peers["core"], ["scout"], [Note(text="message")])
    send_items(network.peers["scout"], ["core"], [Note(text="message")])
    path = Path(network.share, layout.peer_folder("scout"), place)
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
def test_names_that_are_not_ours(network: FolderNetwork, folder: str) -> None:
    """LAYOUT-2: control characters, invalid UTF-8, 255 bytes: nobody's, read by nobody."""
    place = os.path.join(os.fsencode(network.share), folder.encode())
    os.makedirs(place, exist_ok=True)
    for name in NAMES:
        with open(os.path.join(place, name), "wb") as file:
            file.write(b"{}")
    send_items(network.peers["core"], ["scout"], [Note(text="message")])
    network.run_rounds(3)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: message"]
    assert [homes.list_quarantined(peer) for peer in network.peers.values()] == [[], []]
    assert set(NAMES) <= set(os.listdir(place)), "what is nobody's is left alone"


def test_commands_print_such_names_without_harm(tmp_path: Path) -> None:
    """LAYOUT-2: whatever a name or a file holds, a terminal shows codes."""
    typist = typed(tmp_path)
    box = typist.share / layout.inbox_folder("scout")
    for name in NAMES:
        (box / os.fsdecode(name)).write_bytes(b"{}")
    (box / "core.aaaaaaaa.1.page").write_bytes(b'{"\x1b[2J\x07":1}')
    (typist.share / layout.ORDERS / "0123456789abcdef.json").write_bytes(b"\x1b[2J")
    for _ in range(2):
        typist("tick", "--as", "scout")
    for words in (
        ("tick",),
        ("status",),
        ("peers",),
        ("attention",),
        ("doctor",),
        ("inbox",),
        ("quarantine", "list"),
        ("quarantine", "show", "1"),
        ("quarantine", "show", "2"),
    ):
        for extra in ((), ("--json",)):
            said = typist.run([*words, "--as", "scout", *extra])
            assert said.exit_code == 0, said
            for text in (said.stdout, said.stderr):
                assert not [c for c in text if c != "\n" and (c < " " or "\x7f" <= c < "\xa0")]


# `make floods` makes 200,000 of each.
JUNK = int(os.environ.get("JUNK", "20000"))


@pytest.fixture(scope="module")
def memory() -> Iterator[Path]:
    """Where so many files are made in seconds."""
    place = Path("/dev/shm")
    if not os.access(place, os.W_OK):
        pytest.skip("no memory-backed disk here")
    folder = place / f"soma-junk-{os.getpid()}"
    folder.mkdir()
    yield folder
    shutil.rmtree(folder)


def _fill(box: Path, form: str) -> None:
    handle = os.open(box, os.O_RDONLY)
    try:
        for number in range(1, JUNK + 1):
            os.close(os.open(form.format(number), os.O_CREAT | os.O_WRONLY, dir_fd=handle))
    finally:
        os.close(handle)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("form", "ticks", "pages"),
    [
        # 5,000 go in a tick, hidden names from the second one on that meets them.
        pytest.param("0junk{}", JUNK // 5_000, "no", id="names of no form", marks=pytest.mark.slow),
        pytest.param(".core.{}", JUNK // 5_000 + 1, "no", id="hidden names"),
        # 100,000 are read in a tick; what is empty goes when it is read again.
        pytest.param(
            "core.abcdefgh.{}.page",
            5 if JUNK == 200_000 else 2,
            "messages",
            id="names of messages",
            marks=pytest.mark.slow,
        ),
    ],
)
def test_a_crowd_of_junk_files_in_an_inbox(memory: Path, form: str, ticks: int, pages: str) -> None:
    """LAYOUT-8, PAGE-14, PAGE-15: messages pass, ticks are bounded, say what waits, work it off."""
    base = memory / form[:4]
    base.mkdir()
    typist = typed(base)
    box = typist.share / layout.inbox_folder("scout")
    _fill(box, form)
    typist("send", "--as", "core", "scout", "message")
    told, peak_mib = _tick_in_a_process(typist)
    assert peak_mib < 200
    waits = [p for p in told if "inbox" in p and ("put off" in p or "crowded" in p)]
    assert waits or (JUNK <= 100_000 and "messages" in pages)
    assert len(told) <= 1_001
    scout = open_peer(*select_identity(str(typist.home), "peers", "scout", None))
    assert homes.list_processed_texts(scout) == ["core: message"]
    for _ in range(ticks - 1):
        assert os.listdir(box), "the number of ticks is as stated"
        run_tick(scout)
    assert not os.listdir(box)
    assert run_tick(scout).problems == []
    assert len(homes.list_quarantined(scout)) <= 10_000
    assert os.path.getsize(homes.get_database(scout).path) < 100_000_000
    scout.home.close()


# What a process is said to have held at most counts from before it became this program.
_MEASURED = r"""
import atexit, re, runpy, sys
def tell():
    with open("/proc/self/status") as file:
        print(re.search(r"VmHWM:\s+(\d+) kB", file.read())[1], file=sys.stderr)
atexit.register(tell)
runpy.run_module("peer", run_name="__main__", alter_sys=True)
"""


def _tick_in_a_process(typist: PeerCli) -> tuple[list[str], float]:
    """The problems that `peer tick` tells, and the most memory that its process had, MiB."""
    done = subprocess.run(
        [sys.executable, "-c", _MEASURED, "tick", "--as", "scout", "--json"],
        capture_output=True,
        env=typist.environment,
    )
    assert done.returncode == 0, done.stderr
    problems: list[str] = json.loads(done.stdout)["problems"]
    return problems, int(done.stderr.split()[-1]) / 1024
