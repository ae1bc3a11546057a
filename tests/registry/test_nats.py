"""A network on NATS servers: what people type, who is let in, and a server that dies."""

from __future__ import annotations

import json
import shutil
import socket
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from peer.demo.nats_servers import LocalNatsServers
from peer.membership.join import join_network
from peer.stewards.admission import admit_peer
from soma_protocol.errors import ShareError
from soma_registry.nats import NatsShare, StreamWatcher
from soma_registry.nats_connection import NatsRequest, get_connection
from tests.cli.test_run import Running, eventually
from tests.support import homes
from tests.support.nats_servers import (
    build_operator_config,
    get_shared_server,
    running_servers,
    write_certificate,
)
from tests.support.network import FIVE_PEERS, FolderNetwork, SeededEntropy, send_note
from tests.support.peer_cli import PeerCli, make_network

OPEN = ("--no-passphrase", "--every", "never")
USERS = """authorization { users: [
  { user: kay, password: secret }
  { user: eve, password: guess, permissions: { publish: ["$JS.API.>"] } }
] }"""


@dataclass
class StreamNetwork(FolderNetwork):
    """The same peers, with a stream where the folder was."""

    place: str = ""

    @property
    def share(self) -> str:
        return self.place

    def enter(self, name: str) -> None:
        """A peer joins and is admitted."""
        join_network(self.home, self.share, name, None, self.clock, SeededEntropy(name))
        admit_peer(self.signing(), name, None, reuse=False, confirm=lambda shown: False)
        self.open(name)


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[LocalNatsServers]:
    """A server that lets in who has a password."""
    (tmp_path / "nats").mkdir()
    with running_servers(tmp_path / "nats", extra_config=USERS) as some:
        yield some


def test_a_team_begins_on_a_server_as_in_a_folder(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    place = get_shared_server().share_url("first-steps")
    bob = PeerCli(tmp_path, env={"PEER_HOME": str(tmp_path / "bob")})
    assert f"is a network now, in {place}" in kay("init", place, "--as", "kay", *OPEN).stdout
    line = kay("invite", "bob").stdout.split()
    assert line[:4] == ["peer", "join", place, "--code"]
    bob(*line[1:], "--every", "never")
    bob("send", "kay", "hello")
    kay("tick")
    assert "hello" in kay("inbox").stdout
    bob("tick")
    assert "Every message of bob was received" in bob("outbox").stdout
    said = bob("doctor").stdout
    assert "Everything is fine" in said
    assert "does not tell whether it syncs every write" in said
    assert "is a network already" in kay("init", place, "--as", "ben", *OPEN, code=2).stderr


@pytest.mark.slow
def test_a_resident_peer_is_told_by_the_servers_also_after_they_were_away(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    bob = PeerCli(tmp_path, env={"PEER_HOME": str(tmp_path / "bob")})
    with running_servers(tmp_path) as one:
        kay("init", one.share_url("team"), "--as", "kay", *OPEN)
        bob(*kay("invite", "bob").stdout.split()[1:], "--every", "never")
        running = Running(kay, "--json").ready()
        try:
            assert "messages arrive at once" in running.err
            one.kill(0)
            eventually(lambda: "cannot be used" in running.err)
            one.start(0)
            eventually(lambda: "working again" in running.err)
            bob("send", "kay", "hello")
            eventually(lambda: any(tick.get("why") == "news" for tick in running.ticks))
        finally:
            running.stop()


def test_a_subscription_is_made_anew_after_the_server_was_away(tmp_path: Path) -> None:
    with running_servers(tmp_path) as one:
        share = NatsShare.create(one.share_url("team"))
        told = threading.Event()
        hints = StreamWatcher(one.share_url("team"), told.set)
        share.make_folder("inbox")
        assert hints.watch_folders(["inbox"]) is None
        one.kill(0)
        assert told.wait(60), "something may be missed now"
        one.start(0)
        assert share.list_names("inbox", 1) == []
        assert hints.watch_folders(["inbox"]) is None
        told.clear()
        share.write("inbox/new", b"")
        assert told.wait(60)


def with_context(base: Path, place: str, **said: object) -> PeerCli:
    """Somebody for whom the program `nats` keeps this about the stream `team`."""
    context = base / "config" / "nats" / "context" / "team.json"
    context.parent.mkdir(parents=True, exist_ok=True)
    context.write_text(json.dumps({"url": place.removesuffix("/team"), **said}))
    return PeerCli(base, {"XDG_CONFIG_HOME": str(base / "config")})


def test_credentials_stand_where_the_program_nats_keeps_them(
    tmp_path: Path, guarded: LocalNatsServers
) -> None:
    place = guarded.share_url("team")
    refused = with_context(tmp_path, place)("init", place, "--as", "kay", *OPEN, code=5).stderr
    assert "refuses the credentials" in refused
    assert "config/nats/context/team.json" in refused
    kay = with_context(tmp_path, place, user="kay", password="secret", of_no_use_here=True)
    said = kay("init", place, "--as", "kay", *OPEN)
    assert "secret" not in said.stdout + said.stderr
    eve = with_context(tmp_path, place, user="eve", password="guess")
    assert "lets nobody with these credentials write" in eve("tick", code=5).stderr


def test_a_refusal_whose_reason_is_lost_still_points_to_the_credentials(tmp_path: Path) -> None:
    def refuse() -> None:
        with suppress(OSError):
            while True:
                with server.accept()[0] as client:
                    client.sendall(b'INFO {"auth_required":true,"max_payload":1024}\r\n')
                    client.recv(1)
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=refuse, daemon=True).start()
        place = f"nats://127.0.0.1:{server.getsockname()[1]}/team"
        said = with_context(tmp_path, place)("init", place, "--as", "kay", *OPEN, code=5)
    assert "refuses the credentials" in said.stderr


def test_credentials_go_to_no_stranger_whose_stream_has_the_same_name(tmp_path: Path) -> None:
    kay = with_context(tmp_path, "nats://127.0.0.1:1/team", user="kay", password="secret")
    assert (
        "is not meant for"
        in kay("join", get_shared_server().share_url("team"), "--name", "a", code=5).stderr
    )


def test_a_file_of_credentials_proves_its_user_to_the_server(tmp_path: Path) -> None:
    with running_servers(
        tmp_path, extra_config=build_operator_config(tmp_path / "kay.creds")
    ) as one:
        place = one.share_url("team")
        with_context(tmp_path, place)("init", place, "--as", "kay", *OPEN, code=5)
        with_context(tmp_path, place, creds="kay.creds")("init", place, "--as", "kay", *OPEN)


def test_tls_proves_both_sides_and_is_never_done_without(tmp_path: Path) -> None:
    pem = write_certificate(tmp_path / "both.pem")
    tls = f'tls {{ cert_file: "{pem}", key_file: "{pem}", ca_file: "{pem}", verify: true }}'
    with running_servers(tmp_path, extra_config=tls) as one:
        place = one.share_url("team")
        plain = get_shared_server().share_url("team")
        for to, ca in ((place, write_certificate(tmp_path / "other.pem")), (plain, pem)):
            kay = with_context(tmp_path, to, ca=ca, cert=pem)
            assert "no trusted encrypted" in kay("init", to, "--as", "kay", *OPEN, code=5).stderr
        with_context(tmp_path, place, ca=pem)("init", place, "--as", "kay", *OPEN, code=5)
        with_context(tmp_path, place, ca=pem, cert=pem)("init", place, "--as", "kay", *OPEN)


def test_the_doctor_warns_where_a_server_does_not_sync_every_write(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    bob = PeerCli(tmp_path, env={"PEER_HOME": str(tmp_path / "bob")})
    with running_servers(tmp_path) as one:
        kay("init", one.share_url("team"), "--as", "kay", *OPEN)
        bob(*kay("invite", "bob").stdout.split()[1:], "--every", "never")
        bob("tick")
        [(host, port)] = get_connection(one.share_url("team")).servers
        file = Path(one.config_path(0))
        monitored = f"{file.read_text()}\nhttp: {host}:{port + 4000}\n"
        for interval, said in (("always", "syncs"), ('"2m"', "does not sync")):
            one.kill(0)
            file.write_text(monitored.replace(": always", f": {interval}"))
            one.start(0)
            assert f"{port} {said} every write" in bob("doctor").stdout


def test_a_stream_that_an_administrator_made_is_used_as_it_is(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    place = get_shared_server().share_url("made")
    config = {"name": "made", "subjects": ["made.>"], "max_age": 10**15}
    get_connection(place).request_all(
        [NatsRequest("$JS.API.STREAM.CREATE.made", json.dumps(config).encode())]
    )
    kay("init", place, "--as", "kay", *OPEN)
    said = kay("doctor").stdout
    assert "forgets by itself" in said
    assert "keeps what was replaced" in said


@pytest.mark.parametrize("hosts", ["127.0.0.1:port", "127.0.0.1:99999", "a..b", "[::1", ","])
def test_what_is_no_address_is_refused(tmp_path: Path, hosts: str) -> None:
    said = PeerCli(tmp_path)("join", f"nats://{hosts}/team", "--name", "ada", code=2).stderr
    assert "nats://HOST:PORT/NAME" in said


def test_subjects_that_no_file_could_have_are_junk_that_can_be_cleared() -> None:
    """SHARE-3, SHARE-19."""
    place = get_shared_server().share_url("junk")
    seen = list[str]()
    share = NatsShare.create(place)
    get_connection(place).request_all(
        [NatsRequest(f"junk.{one}", b"") for one in ("%2E%2E", "a%2Fb", "%00", "%61")]
    )
    assert share.list_names("", 9) == share.list_names("", 9, seen.append) == []
    assert share.remove_many("", seen) == 4


def test_a_large_file_is_whole_though_the_last_answer_was_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SHARE-9."""
    place = get_shared_server().share_url("unanswered")
    data = bytes(100_000)
    share = NatsShare.create(place)
    ask = get_connection(place).request_all

    def unanswered(asks: list[NatsRequest]) -> object:
        answers = ask(asks)
        if any(one.kind == "parts" for one in asks):
            raise ShareError("no answer")
        return answers

    monkeypatch.setattr(get_connection(place), "ask", unanswered)
    with pytest.raises(ShareError):
        share.write("file", data)
    assert share.read("file", len(data)) == data


def test_a_password_in_the_place_is_refused_and_not_repeated(tmp_path: Path) -> None:
    place = get_shared_server().share_url("team").replace("nats://", "nats://kay:secret@")
    said = PeerCli(tmp_path)("init", place, "--as", "kay", *OPEN, code=2).stderr
    assert "without any password" in said
    assert "secret" not in said


def test_no_server_and_no_stream_are_told_apart(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    nobody = kay("join", "nats://127.0.0.1:1/team", "--name", "ada", code=5).stderr
    assert "no NATS server answers at 127.0.0.1:1" in nobody
    missing = kay("join", get_shared_server().share_url("nowhere"), "--name", "ada", code=5).stderr
    assert "no such NATS stream" in missing


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_nothing_of_a_thousand_is_lost_or_doubled_while_a_server_dies(tmp_path: Path) -> None:
    """Five peers write to each other, and the leader of three servers dies while they tick."""
    (tmp_path / "nats").mkdir()
    with running_servers(tmp_path / "nats", 3) as three:
        network = StreamNetwork(tmp_path, (), place=three.share_url("team"))
        for name in FIVE_PEERS:
            network.enter(name)
        network.names = FIVE_PEERS
        sent = Counter[tuple[str, str]]()
        for number in range(50):
            for author in FIVE_PEERS:
                for reader in set(FIVE_PEERS) - {author}:
                    text = f"{number} from {author}"
                    send_note(network.peers[author], reader, text)
                    sent[reader, text] += 1
            if number == 24:
                killer = threading.Timer(0.05, three.kill, [leader(network.place)])
                killer.start()
            if number % 5 == 4:
                patient_round(network)
        killer.join()
        assert sent.total() == 1_000
        for _ in range(6):
            patient_round(network)
        assert received(network) == sent
        network.close()


def leader(place: str) -> int:
    """Which of the servers answers for the stream."""
    [info] = get_connection(place).request_all([NatsRequest("$JS.API.STREAM.INFO.team", b"")])
    return int(info["cluster"]["leader"].removeprefix("s"))


def patient_round(network: StreamNetwork) -> None:
    """Everybody ticks; who finds the servers away does so again later."""
    network.clock.advance(60_000)
    for name in FIVE_PEERS:
        with suppress(ShareError):
            network.tick(name)


def received(network: StreamNetwork) -> Counter[tuple[str, str]]:
    """How often each text was processed by each reader."""
    return Counter(
        (name, text_of(message.data))
        for name, peer in network.peers.items()
        for message in homes.list_inbox(peer)
    )


def text_of(data: bytes) -> str:
    return str(json.loads(data)["body"]["text"])


@pytest.mark.slow
def test_a_team_moves_to_a_server_and_back_with_mail_under_way(tmp_path: Path) -> None:
    typist = make_network(tmp_path)
    places = [get_shared_server().share_url("moved"), str(tmp_path / "share")]
    (tmp_path / "large").write_bytes(bytes(range(256)) * 5_000)
    for to in places:
        typist("send", "scout", to, "--attach", "large", "--as", "core")
        assert f"the network is in {to}" in typist("network", "move", to).stdout
        typist.tick_all(3)
        assert "all have followed" in typist("network", "show").stdout
        assert "Every message of core was received" in typist("outbox", "--as", "core").stdout
        if to == places[0]:
            shutil.rmtree(typist.share)
    came = typist("inbox", "--as", "scout", "--json").json
    assert sorted(one["text"] for one in came) == sorted(places)


def test_who_has_no_credentials_yet_is_told_so_and_follows_later(
    tmp_path: Path, guarded: LocalNatsServers
) -> None:
    typist = make_network(tmp_path)
    place = guarded.share_url("team")
    allowed = with_context(tmp_path, place, user="kay", password="secret")
    allowed("network", "move", place)
    assert "credentials" in typist("join", "share", "--name", "core", code=5).stderr
    typist("tick", "--as", "core")
    assert "peer join DIR" not in typist("attention", "--as", "core").stdout
    assert f"is {place} from now on" in str(allowed("tick", "--as", "core", "--json").json)
