"""Tests of the `Peer` class. The commands built on it are tested in `tests/interfaces/cli`."""

from __future__ import annotations

import hashlib
import importlib
import inspect
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC
from pathlib import Path
from typing import Any

import pytest

import peer as public
from peer import (
    HomeError,
    HumanNeededError,
    NotFoundError,
    Peer,
    Saved,
    ShareError,
    SomaError,
    TimedOutError,
    UsageError,
    WrongShareError,
)
from peer.bus.mail.message import Message
from peer.home.extension_points import list_manifests
from peer.service.tick.routing import HANDLERS
from soma_protocol import limits
from soma_protocol.effect import Effect, Publish
from soma_protocol.handler import HandlerView, Received
from soma_protocol.messages import Alert, Note, Question
from tests.support import homes
from tests.support.peer_cli import NAMES, ROOT, PeerCli, make_network

PeersByName = dict[str, Peer]


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def peers(cli: PeerCli) -> Iterator[PeersByName]:
    with ExitStack() as stack:
        yield {
            name: stack.enter_context(Peer.open(home=str(cli.home), name=name)) for name in NAMES
        }


def run_rounds(peers: PeersByName, times: int = 1) -> None:
    for _ in range(times):
        for peer in peers.values():
            peer.tick()


@pytest.mark.integration
def test_opening_a_peer_uses_environment_defaults_and_rejects_an_ambiguous_choice(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UsageError, match="--as"):
        Peer.open(home=str(cli.home))
    monkeypatch.setenv("PEER_HOME", str(cli.home))
    monkeypatch.setenv("PEER_NAME", "scout")
    with Peer.open() as scout, Peer.open(name="core") as core:
        assert (scout.name, core.name) == ("scout", "core")
        assert core.address == "core@lab"
        assert len(core.fingerprint) > 26
    monkeypatch.setenv("PEER_NETWORK", str(cli.share))
    with Peer.open(network=str(cli.share)) as scout:
        assert scout.name == "scout"


def test_opening_a_peer_fails_for_unknown_name_wrong_folder_or_world_readable_key(
    cli: PeerCli,
) -> None:
    with pytest.raises(NotFoundError):
        Peer.open(home=str(cli.home), name="nobody")
    with pytest.raises(WrongShareError):
        Peer.open(home=str(cli.home), name="core", network=str(cli.base))
    if os.name == "posix":
        (cli.get_peer_dir("core") / "key").chmod(0o644)
        with pytest.raises(HomeError, match="chmod 600"):
            Peer.open(home=str(cli.home), name="core")


def test_closing_a_peer_twice_is_harmless(cli: PeerCli) -> None:
    core = Peer.open(home=str(cli.home), name="core")
    core.close()
    core.close()
    assert core.inbox() == [], "the home is reopened on demand"
    core.close()


def test_peer_used_from_another_thread_raises_usage_error(peers: PeersByName) -> None:
    errors: list[BaseException] = []

    def ask() -> None:
        try:
            peers["core"].inbox()
        except SomaError as error:
            errors.append(error)

    thread = threading.Thread(target=ask)
    thread.start()
    thread.join()
    assert [type(error) for error in errors] == [UsageError]
    assert "thread" in str(errors[0])


def test_encrypted_attachment_is_delivered_and_saved(peers: PeersByName, tmp_path: Path) -> None:
    """An invalid send also raises and stores nothing."""
    file = tmp_path / "figures.csv"
    file.write_bytes(b"1,2,3")
    sent = peers["core"].send("scout", "see file", attach=[str(file)], encrypt=True)
    run_rounds(peers, 2)
    (message,) = peers["scout"].inbox()
    assert (message.text, message.encrypted, message.id) == ("see file", True, sent.ids[0])
    assert [(attachment["name"], attachment["size"]) for attachment in message.attachments] == [
        ("figures.csv", 5)
    ]
    (saved,) = peers["scout"].save(message.id[:6], str(tmp_path))
    assert saved == Saved("figures.csv", str(tmp_path / "figures-2.csv"), 5)
    assert saved.to_json()["size"] == 5
    assert Path(saved.path).read_bytes() == b"1,2,3"
    with pytest.raises(UsageError, match="--encrypt"):
        peers["core"].send("all", "x", encrypt=True)
    with pytest.raises(UsageError, match=re.escape(str(tmp_path / "none"))):
        peers["core"].send("scout", "x", attach=[str(tmp_path / "none")])
    assert peers["core"].outbox() == []


@pytest.mark.costly
def test_list_of_texts_is_sent_as_separate_messages_in_order(peers: PeersByName) -> None:

    texts = [f"file {number} is checked" for number in range(200)]
    sent = peers["core"].send("scout", [*texts, Question(text="go on?")])
    assert (len(set(sent.ids)), sent.state) == (201, "delivered")
    run_rounds(peers, 1)
    received = {message.id: message.text for message in peers["scout"].inbox()}
    assert [received[message_id] for message_id in sent.ids] == [*texts, "go on?"]
    with pytest.raises(UsageError):
        peers["core"].send("scout", [])


def test_two_attachments_with_equal_content_keep_both_names(
    peers: PeersByName, tmp_path: Path
) -> None:
    names = ["errors.txt", "warnings.txt"]
    for name in names:
        (tmp_path / name).write_text("0")
    attach = [str(tmp_path / name) for name in names]
    peers["core"].send("scout", "the counts", attach=attach)
    run_rounds(peers, 2)
    (message,) = peers["scout"].inbox()
    (tmp_path / "out").mkdir()
    saved = peers["scout"].save(message.id, str(tmp_path / "out"))
    assert [file.name for file in saved] == [Path(file.path).name for file in saved] == names
    assert [Path(file.path).read_text() for file in saved] == ["0", "0"]


@pytest.mark.costly
def test_concurrent_threads_store_attachments_intact(cli: PeerCli, tmp_path: Path) -> None:
    """ATT-1."""
    contents = [bytes([index]) * 3_000_000 for index in range(4)]
    for index, data in enumerate(contents):
        (tmp_path / str(index)).write_bytes(data)

    def write(index: int) -> None:
        with Peer.open(home=str(cli.home), name="core") as core:
            core.send("scout", str(index), attach=[str(tmp_path / str(index))])

    threads = [threading.Thread(target=write, args=(index,)) for index in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    folder = cli.get_peer_dir("core") / "blobs"
    digests = {
        path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in folder.iterdir()
    }
    with Peer.open(home=str(cli.home), name="core") as core:
        saved = [core.save(message.id, str(tmp_path))[0] for message in core.outbox()]
    assert sorted(Path(file.path).read_bytes() for file in saved) == contents
    assert all(name == digest for name, digest in digests.items())


@pytest.mark.costly
def test_concurrent_senders_of_one_identity_get_unique_sequence_numbers(cli: PeerCli) -> None:
    """TICK-1."""

    def write() -> None:
        with Peer.open(home=str(cli.home), name="core") as core:
            core.send("scout", "one of ten")

    threads = [threading.Thread(target=write) for _ in range(10)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    with Peer.open(home=str(cli.home), name="scout") as scout:
        assert scout.tick().received == 10
        assert scout.tick().quarantined == 0


@pytest.mark.costly
def test_question_and_reply_appear_in_inbox_thread_and_trace(peers: PeersByName) -> None:
    core = peers["core"]
    scout = peers["scout"]
    sent = core.send("scout", "why?", kind="question", topics=["metal"], priority=1)
    assert (sent.to, sent.state) == (("scout",), "delivered")
    scout.tick()
    (message,) = scout.inbox()
    assert (message.sender, message.to, message.kind, message.text) == (
        "core",
        "scout",
        "question",
        "why?",
    )
    assert (message.priority, message.read, message.trust) == (1, False, "admitted")
    assert message.when.tzinfo == UTC
    assert scout.warning is None
    answered = scout.reply(message.id[:6], "because")
    core.wait(sent.ids, "processed", 0.1)
    core.tick()
    (answer,) = core.inbox()
    assert (answer.kind, answer.re, answer.thread) == ("answer", message.id, message.id)
    assert core.message(answer.id[:8]) == answer
    core.mark_read([answer])
    assert core.inbox() == []
    assert [item.read for item in core.inbox(unread=False)] == [True]
    assert [item.text for item in core.thread(answer.id)] == ["why?", "because"]
    trace = core.trace(sent.ids[0])
    assert (trace.sender, trace.to) == ("core", "scout")
    assert {"queued", "delivered", "acknowledged", "processed", "answered"} == {
        event.what for event in trace.events
    }
    assert [item.id for item in scout.outbox()] == list(answered.ids)
    assert scout.outbox()[0].state == "delivered"
    core.mark_read(core.thread(answer.id))  # The peer's own messages are ignored.


def test_send_supports_multiple_recipients_broadcast_and_reply_to(peers: PeersByName) -> None:
    core = peers["core"]
    first = core.send(["scout", "librarian"], Note(text="to both"))
    assert first.to == ("scout", "librarian")
    core.send("all", "to all", kind="alert")
    peers["scout"].tick()
    messages = {message.text: message for message in peers["scout"].inbox()}
    assert messages["to all"].kind == "alert"
    reply = peers["scout"].send("core", "more", reply_to=messages["to both"].id[:8])
    core.tick()
    assert core.inbox()[0].re == messages["to both"].id
    assert reply.ids[0] == core.inbox()[0].id


@pytest.mark.integration
def test_published_items_reach_feed_and_question_is_answered_automatically(
    peers: PeersByName,
) -> None:
    core = peers["core"]
    scout = peers["scout"]
    insight = core.share("copper conducts", topics="metal", confidence=0.9)
    core.alert("my disk is full", severity="critical")
    scout.tick()
    feed = {item.kind: item for item in scout.feed("core")}
    assert feed["insight"].to_json()["confidence"] == 0.9
    assert feed["insight"].to_json()["topics"] == ["metal"]
    assert [item.severity for item in scout.action_items()] == ["critical"]
    assert scout.status().action_items == tuple(scout.action_items())
    scout.rate(insight.ids[0], "helped")
    scout.rate(insight.ids[0], "wrong", reason="it is aluminium")
    asked = scout.ask("what conducts?", topics=["metal"])
    run_rounds(peers, 2)
    assert [item.kind for item in scout.feed("scout", limit=9)] == [
        "question",
        "dispute",
        "endorsement",
    ]
    answers = [item for item in scout.inbox() if item.kind == "answer"]
    assert [(item.sender, item.re) for item in answers] == [("core", asked.ids[0])]


def test_send_with_wait_times_out_but_message_stays_in_outbox(peers: PeersByName) -> None:
    with pytest.raises(TimedOutError):
        peers["core"].wait(peers["core"].send("scout", "x").ids, "received", 0)
    (message,) = peers["core"].outbox()
    assert message.state == "delivered"


@pytest.mark.parametrize(
    "call",
    [
        lambda core: core.send("scout", ""),
        lambda core: core.send("scout", "x", kind="insight"),
        lambda core: core.send("scout", "x", topics=["metal"]),
        lambda core: core.send("scout", "\ud800"),
        lambda core: core.send("scout", "x" * (limits.text_chars_max + 1)),
        lambda core: core.send("scout", "x", reply_to="a"),
        lambda core: core.send("core", "x"),
        lambda core: core.send(["all", "scout"], "x"),
        lambda core: core.send("scout", "x", priority=5),
        lambda core: core.send("scout", Note(text=7)),  # type: ignore[arg-type]
        lambda core: core.send("scout", Question(text="x", topics=("Not a word",))),
        lambda core: core.send("scout", b"x"),
        lambda core: core.alert("x", severity="fatal"),
        lambda core: core.share("x", confidence=2),
        lambda core: core.share("x", topics=["Metal!"]),
        lambda core: core.wait([], timeout=-1),
        lambda core: core.message("abc"),
    ],
)
def test_invalid_argument_raises_usage_error_and_sends_nothing(
    peers: PeersByName, call: Any
) -> None:
    with pytest.raises(UsageError):
        call(peers["core"])
    assert peers["core"].outbox() == []


@pytest.mark.costly
def test_error_type_distinguishes_unknown_name_halt_and_outage(
    peers: PeersByName, cli: PeerCli
) -> None:
    core = peers["core"]
    with pytest.raises(NotFoundError):
        core.send("nobody", "x")
    with pytest.raises(NotFoundError):
        core.trace("aaaaaaaa")
    cli("halt", "core")
    core.tick()
    with pytest.raises(HumanNeededError):
        core.send("scout", "x")
    assert core.status().halts
    cli.share.rename(cli.base / "away")
    with pytest.raises(ShareError):
        core.tick()
    assert core.inbox() == []
    assert core.warning is not None
    assert str(cli.share) in core.warning


def test_inbox_warns_if_receiving_times_out(
    peers: PeersByName, monkeypatch: pytest.MonkeyPatch
) -> None:
    scout = peers["scout"]
    peers["core"].send("scout", "hello")
    monkeypatch.setattr("peer.interfaces.reading.RECEIVE_TIMEOUT_MS", 0)
    assert (scout.inbox(), bool(scout.warning)) == ([], True)
    monkeypatch.setattr("peer.interfaces.reading.RECEIVE_TIMEOUT_MS", 60_000)
    assert (len(scout.inbox()), scout.warning) == (1, None)


@pytest.mark.parametrize("error", [ShareError("unmounted"), HumanNeededError("paused")])
def test_inbox_warns_if_receiving_fails(
    peers: PeersByName, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:

    def fail(peer: object) -> None:
        raise error

    scout = peers["scout"]
    peers["core"].send("scout", "hello")
    monkeypatch.setattr("peer.trust.governance.refresh.refresh_documents", fail)
    assert (scout.inbox(), scout.warning) == ([], str(error))


def test_failing_handler_is_tried_three_times_without_blocking_other_items(
    peers: PeersByName,
) -> None:
    """An effect that policy forbids is also reported (ACT-3, AUTO-2)."""
    core = peers["core"]
    scout = peers["scout"]
    attempts = []

    def fail(received: Received, view: HandlerView) -> list[Effect]:
        attempts.append(received.item.id)
        raise KeyError("no such thing")

    def answer_note(received: Received, view: HandlerView) -> list[Effect]:
        return [Publish(body=Note(text="thanks"))]

    scout.local.handlers = {**HANDLERS, "alert": fail, "note": answer_note}
    core.send("scout", Alert(text="smoke"))
    core.send("scout", "a note")
    reports = [scout.tick() for _ in range(4)]
    assert len(attempts) == 3
    assert [report.quarantined for report in reports] == [0, 0, 1, 0]
    assert reports[0].processed == 1
    assert any("a note cannot trigger" in text for text in reports[0].problems)
    assert any("no such thing" in text for text in reports[0].problems)


def test_message_already_listed_by_inbox_is_processed_by_the_next_tick(peers: PeersByName) -> None:
    core = peers["core"]
    scout = peers["scout"]
    core.send("scout", "a note")
    assert [message.text for message in scout.inbox()] == ["a note"]
    assert scout.tick().processed == 1


@pytest.mark.costly
def test_status_lists_a_goal_with_its_signer(cli: PeerCli, peers: PeersByName) -> None:
    core = peers["core"]
    assert core.status().goals == ()
    cli("charter", "goal", "add", "clean", "Clean up.")
    core.tick()
    (goal,) = core.status().goals
    assert (goal.id, goal.text, goal.scope) == ("clean", "Clean up.", "*")
    assert goal.signed.startswith("signed by kay")


def test_tick_reports_progress_and_updates_peers_and_status(peers: PeersByName) -> None:
    progress: list[tuple[int, int, str]] = []
    peers["core"].send("scout", "x")
    report = peers["scout"].tick(lambda done, total, label: progress.append((done, total, label)))
    assert (report.state, report.received, report.processed) == ("idle", 1, 1)
    assert progress[-1] == (1, 1, "items processed")
    (core, librarian) = peers["scout"].peers()
    assert (core.name, core.state, core.left) == ("core", "alive", False)
    assert librarian.to_json()["name"] == librarian.name == "librarian"
    status = peers["scout"].status()
    assert (status.peer, status.admitted, status.paused, status.unread) == ("scout", True, None, 1)
    assert status.last_tick is not None


def test_exported_names_resolve_and_match_type_checking_imports() -> None:
    for name in public.__all__:
        assert getattr(public, name) is not None
    assert set(public.__all__) <= set(dir(public))
    with pytest.raises(AttributeError, match="'nothing'"):
        public.nothing  # noqa: B018
    text = (ROOT / "peer" / "__init__.py").read_text()
    typed = set(re.findall(r"import (\w+) as \1$", text, re.MULTILINE))
    typed |= set(re.findall(r"(\w+) = \w+\.\1\[Peer\]$", text, re.MULTILINE))
    assert typed == set(public.__all__), "type checkers see the same names"


@pytest.mark.integration
def test_importing_peer_package_loads_no_heavy_modules() -> None:
    program = (
        "import sys, peer\n"
        "def loaded(*names): print(*(name for name in names if name in sys.modules), '.')\n"
        "loaded('dataclasses', 'orjson', 'sqlite3', 'peer.interfaces.api', 'soma_protocol')\n"
        "from peer import Peer\n"
        "loaded('click', 'cryptography', 'pydantic_core', 'peer.service.tick', 'soma_registry')\n"
    )
    # Measuring coverage imports a lot by itself.
    environment = {name: value for name, value in os.environ.items() if "COV" not in name}
    result = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        cwd=ROOT,
        check=True,
        env=environment,
    )
    assert result.stdout.split() == [".", "."]


def test_message_is_immutable_and_matches_cli_json(peers: PeersByName, cli: PeerCli) -> None:
    peers["core"].send("scout", "x")
    peers["scout"].tick()
    (message,) = peers["scout"].inbox()
    with pytest.raises(AttributeError):
        message.text = "y"  # type: ignore[misc]
    assert isinstance(message, Message)
    assert [message.to_json()] == cli("inbox", "--as", "scout", "--json").json


def test_cancel_removes_queued_message_but_rejects_delivered_one(
    peers: PeersByName, cli: PeerCli
) -> None:
    core = peers["core"]
    cli.share.rename(cli.base / "away")
    (item,) = core.send("scout", "never mind, copper").ids
    cancelled = core.erase(item[:6])
    assert isinstance(cancelled, public.Cancelled)
    assert (cancelled.id, cancelled.previous_state) == (item, "queued")
    assert core.outbox() == []
    for call in (core.erase, core.message, core.thread):
        with pytest.raises(NotFoundError, match=f"peer message trace {item[:8]}"):
            call(item)
    assert b"copper" not in b"".join(
        message.data for message in homes.list_written(core.home) + homes.list_received(core.home)
    )
    (cli.base / "away").rename(cli.share)
    (sent,) = core.send("scout", "this one stays").ids
    with pytest.raises(SomaError, match=f"--reply-to {sent[:8]}"):
        core.erase(sent)
    peers["scout"].tick()
    assert [message.text for message in peers["scout"].inbox()] == ["this one stays"]
    with pytest.raises(UsageError, match=sent[:8]):
        peers["scout"].erase(sent)


def test_erasing_a_published_item_returns_its_id_and_erased_state(peers: PeersByName) -> None:
    (item,) = peers["core"].share("copper conducts").ids
    erased = peers["core"].erase(item)
    assert isinstance(erased, public.Erased)
    assert erased.to_json() == {
        "id": item,
        "erasure_id": erased.erasure_id,
        "state": "erased",
        "share": "delivered",
    }


def test_every_public_method_has_docstring_and_appears_in_guide() -> None:
    text = (ROOT / "docs" / "guides" / "python.md").read_text(encoding="utf-8")
    classes: list[type] = [Peer]
    for manifest in list_manifests():
        if Path(manifest.get_path("api.py")).exists():
            module = importlib.import_module(f"{manifest.package}.api")
            members = inspect.getmembers(module, inspect.isclass)
            classes += [cls for _, cls in members if cls.__module__ == module.__name__]
    methods = {
        (name, method)
        for cls in classes
        for name, method in inspect.getmembers(cls, callable)
        if not name.startswith("_") and name not in ("open", "close")
    }
    assert [name for name, _ in methods if f"`{name}" not in text and f".{name}`" not in text] == []
    assert [name for name, method in methods if not method.__doc__] == []


@pytest.mark.costly
def test_search_finds_published_item_until_it_is_erased(peers: PeersByName) -> None:
    core = peers["core"]
    scout = peers["scout"]
    [id] = core.share("copper conducts", topics=["metal"]).ids
    run_rounds(peers, 2)
    assert [message.id for message in scout.recall("copper").hits] == [id]
    assert core.erase(id).id == id
    run_rounds(peers, 2)
    assert not scout.recall("copper").hits
