"""Test the data that the host of each kind of shared folder can read after a working day."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, get_args
from unittest.mock import patch

import pytest
from watchdog.events import (
    FileCreatedEvent,
    FileModifiedEvent,
    FileMovedEvent,
    FileSystemEvent,
    FileSystemEventHandler,
)
from watchdog.observers import Observer

from peer.agents.replication.channel import STEPS_FILE, WATCH_FILE, Channel
from peer.bus.delivery import write_heartbeat
from peer.home.encryption.keyring import get_writing_key
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, wire
from soma_protocol.encrypted_fields import PUBLIC_FIELDS
from soma_protocol.governance import texts
from soma_protocol.live import StepReport, Watch
from soma_protocol.peer_documents import Heartbeat, select_extra_fields
from soma_protocol.records import replace
from soma_registry import inbox, layout, outbox, peer_folder
from tests.journeys.team import Account
from tests.support.canaries import Canaries
from tests.support.peer_cli import ROOT
from tests.support.polling import wait_until
from tests.support.repositories import run_git
from tests.support.servers.nats_servers import running_servers

# These tests cover every published schema, including those of ballots and summaries.
pytestmark = [pytest.mark.integration, pytest.mark.posix, pytest.mark.extensions("collective")]

SECURITY_PAGE = ROOT / "docs/security.md"
PRIVATE_TYPES = ("item", "page", "ballot", "receipt", "summary", "steps", "watch")
AGENT = """
cat .env list.txt
if [ -e price.txt ]; then echo {result}; else echo BROKEN {output}; fi > new
mv new price.txt; echo {summary}
"""


@contextmanager
def repeat_in_background(step: Callable[[], object]) -> Iterator[None]:
    stopped = threading.Event()

    def repeat() -> None:
        while not stopped.wait(0.2):
            step()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
    step()


@contextmanager
def host_folder(directory: Path, versions: set[bytes]) -> Iterator[str]:
    """Yield a folder, and collect the names and contents that appear in it."""

    def record(path: str | bytes) -> None:
        versions.add(os.fsencode(path))
        with suppress(OSError), open(path, "rb") as file:
            versions.add(file.read())

    class Recorder(FileSystemEventHandler):
        def on_any_event(self, event: FileSystemEvent) -> None:
            record(event.dest_path or event.src_path)

    observer = Observer()
    changes = [FileCreatedEvent, FileModifiedEvent, FileMovedEvent]
    observer.schedule(Recorder(), str(directory), recursive=True, event_filter=changes)
    observer.start()
    try:
        yield str(directory)
    finally:
        observer.stop()
        observer.join()
    for path in directory.rglob("*"):
        record(str(path))


@contextmanager
def host_git(directory: Path, versions: set[bytes]) -> Iterator[str]:
    """Yield a remote, and collect every object that was ever pushed to it."""
    run_git(directory, "init", "--bare", "team.git")
    remote = directory / "team.git"
    run_git(remote, "config", "gc.auto", "0")
    yield remote.as_uri()
    dump = ["git", "cat-file", "--batch-all-objects", "--batch"]
    versions.add(subprocess.check_output(dump, cwd=remote))


@contextmanager
def host_nats(directory: Path, versions: set[bytes]) -> Iterator[str]:
    """Yield a stream, and collect every record that is published to it."""
    nats = pytest.importorskip("nats")

    async def record(message: Any) -> None:
        versions.update((message.subject.encode(), repr(message.headers).encode(), message.data))

    with running_servers(directory) as servers, closing(asyncio.new_event_loop()) as loop:
        url = servers.share_url("team")
        wait = loop.run_until_complete
        client = wait(nats.connect(f"nats://{url.split('/')[2]}"))
        wait(client.subscribe("team.>", cb=record))
        wait(client.flush())
        try:
            with repeat_in_background(lambda: wait(client.flush())):
                yield url
        finally:
            wait(client.drain())


def work_for_a_day(laptop: Account, server: Account, canaries: Canaries) -> None:
    """Use mail, knowledge, the charter, a halt and a task whose first check fails."""

    def plant(subject: str) -> str:
        return canaries.plant(f"day.{subject}")

    laptop.create_repository()
    (laptop.base / "list.txt").write_text(plant("source"))
    (laptop.base / ".env").write_text(f"PASSWORD={plant('copy')}")
    (laptop.base / ".git/info/exclude").write_text(".env\n")
    (laptop.base / ".peer.toml").write_text('check = "! grep BROKEN *.txt"\ncopy = [".env"]\n')
    run_git(laptop.base, "switch", "--create", plant("branch"))
    run_git(laptop.base, "commit", "--all", "--message", plant("commit"))
    attachment = laptop.directory / plant("file_name")
    attachment.write_text(plant("attachment"))
    canaries.values["day.file_hash"] = sha256(attachment.read_bytes()).hexdigest()
    outputs = {name: plant(name) for name in ("result", "output", "summary")}
    server.install_agent(AGENT.format(**outputs))
    server.start_daemon()

    laptop("send", "scout", plant("message"), "--attach", str(attachment))
    [message] = server.wait_for_rows("inbox")
    assert message["text"] == plant("message")
    server("message", "reply", message["id"], plant("reply"))
    laptop("knowledge", "add", f"Round prices to {plant('insight')}", "--topic", plant("topic"))
    wait_until(lambda: server("tick", "--json").json["state"] != "busy")  # It reads the feeds.
    server.wait_for_insight(plant("insight"))
    laptop("charter", "goal", "add", plant("goal_name"), plant("goal"))
    task_id = laptop.submit("--squad", "dev", "--send-copies", plant("task"))
    assert len(laptop.wait_for_state(task_id, "done")["attempts"]) == 2
    laptop("halt", "--reason", plant("halt"))


def write_every_field(peer: LocalPeer, canaries: Canaries) -> None:
    """Write a document of every wire type, with a string in each field, as its writer does."""
    from tests.support.schemas import build_schemas  # noqa: PLC0415 - it needs `collective`

    schemas = build_schemas()
    item = schemas.pop("item")
    items = [canaries.fill(item, item["$defs"], "item")]
    for rule in item["allOf"]:
        kind = rule["if"]["properties"]["kind"]["const"]
        items.append(
            canaries.fill(rule["then"]["properties"]["body"], item["$defs"], f"item.{kind}")
        )
    del schemas["network"]  # The marker is a copy of the root.
    documents = {
        name: canaries.fill(schema["$defs"]["Signed"], schema["$defs"], name)
        for name, schema in schemas.items()
    }
    page = canonical.encode_unchecked([documents.pop("page"), *items])
    page_name = layout.PageName(peer.name, "a" * 8, 1)
    inbox.deliver_page(peer.share, "scout", page_name, page)
    outbox.publish_page(peer.share, "scout", page_name, page)
    outbox.publish_page(peer.share, None, page_name, page)
    receipt = canonical.encode(documents.pop("receipt"))
    peer_folder.write_receipt(peer.share, peer.name, peer.identity.cluster, "scout", receipt)
    peer.share.write(layout.summaries_path(peer.name), canonical.encode(documents.pop("summary")))
    fields = documents.pop("heartbeat")
    heartbeat = replace(
        wire.trusted(Heartbeat, fields),
        key=peer.signer.key,
        encrypted=None,
        extra_fields=select_extra_fields(fields),
    )
    with patch.object(write_heartbeat, "_fill_free_room", return_value=(heartbeat, 0)):
        write_heartbeat.publish_heartbeat(peer, "idle")
    if key := get_writing_key(peer):
        for body_type in get_args(texts.TextBody):
            name = body_type.__name__.lower()
            body = texts.encrypt_texts(wire.trusted(body_type, documents[name]), key)
            documents[name] = wire.dump(body)
        # A channel encrypts on any network, so the test of the search writes these below instead.
        scout = get_authorization(peer).find_member("scout")
        assert scout is not None
        channel = Channel(peer, scout, "clerk")
        channel.publish_document(STEPS_FILE, wire.trusted(StepReport, documents.pop("steps")))
        channel.publish_document(WATCH_FILE, wire.trusted(Watch, documents.pop("watch")))
    peer.share.write(f"{layout.CHARTER}/documents.json", canonical.encode(documents))


def list_readable_fields(directory: Path, host: Any, *options: str) -> tuple[set[str], Canaries]:
    canaries = Canaries()
    versions = set[bytes]()
    (directory / "host").mkdir()
    with host(directory / "host", versions) as location:
        with ExitStack() as cleanup:
            laptop = Account(directory / "laptop", cleanup)
            server = Account(directory / "server", cleanup)
            laptop("init", location, "--no-passphrase", "--every", "never", *options)
            laptop.start_daemon()
            code = laptop("member", "invite", "scout", "--squad", "dev", "--json").json["code"]
            assert server("join", location, "--code", code, "--every", "never", "--json").json[
                "admitted"
            ]
            if not options:
                work_for_a_day(laptop, server, canaries)
        home = next(laptop.directory.rglob("stewards")).parent
        peer = open_peer(*select_identity(str(home), "peers", None, None))
        with closing(peer.home):
            write_every_field(peer, canaries)
    return canaries.search(versions), canaries


@pytest.mark.parametrize(
    "host",
    [
        host_folder,
        pytest.param(host_git, marks=pytest.mark.slow),
        pytest.param(host_nats, marks=pytest.mark.slow),
    ],
)
def test_host_reads_only_the_documented_metadata(tmp_path: Path, host: Any) -> None:
    """CRYPT-4, HB-9, TEXT-1, SEAL-4."""
    readable, canaries = list_readable_fields(tmp_path, host)
    assert not [field for field in readable if field.startswith(("day.", *PRIVATE_TYPES))]
    assert {field.split(".")[1] for field in readable if field.startswith("heartbeat.")} <= set(
        PUBLIC_FIELDS
    )
    paragraph = SECURITY_PAGE.read_text().partition("only free text")[2].partition("\n\n")[0]
    assert readable & canaries.free_text == set(re.findall(r"`([a-z_.]+)`", paragraph))


def test_search_finds_every_text_on_an_unencrypted_network(tmp_path: Path) -> None:
    readable, canaries = list_readable_fields(tmp_path, host_folder, "--no-encryption")
    assert canaries.free_text <= readable
