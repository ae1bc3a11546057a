"""Networks on NATS: commands, authentication and server failures."""

from __future__ import annotations

import asyncio
import json
import random
import shutil
import socket
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from peer.home.shared_folder import fetch_marker
from soma_protocol.errors import ShareError, ShareFullError, SpecialFileError
from soma_registry.nats import NatsShare, StreamWatcher
from soma_registry.nats_connection import NatsRequest, get_connection
from tests.support import homes
from tests.support.daemon_process import DaemonProcess
from tests.support.network import FIVE_PEERS, send_note
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.servers.local_nats import LocalNatsServers
from tests.support.servers.nats_servers import (
    build_operator_config,
    get_shared_server,
    running_servers,
    write_certificate,
)
from tests.support.servers.stream_network import StreamNetwork

INIT_OPTIONS = ("--no-passphrase", "--every", "never")
USERS = """authorization { users: [
  { user: kay, password: secret }
  { user: eve, password: guess, permissions: { publish: ["$JS.API.>"] } }
] }"""


@pytest.fixture
def password_server(tmp_path: Path) -> Iterator[LocalNatsServers]:
    """Run a server that requires a password."""
    (tmp_path / "nats").mkdir()
    with running_servers(tmp_path / "nats", extra_config=USERS) as servers:
        yield servers


@pytest.mark.integration
def test_init_invite_join_and_send_work_on_nats(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    url = get_shared_server().share_url("first-steps")
    bob = PeerCli(tmp_path, env={"PEER_HOME": str(tmp_path / "bob")})
    created = kay("init", url, "--as", "kay", *INIT_OPTIONS, "--json").json
    assert (created["cluster"], created["share"]) == ("first-steps-kay", url)
    line = kay("member", "invite", "bob").stdout.split()
    assert line[:4] == ["peer", "setup", url, "--code"]
    bob("join", *line[2:], "--every", "never")
    kay("tick")
    bob("send", "kay", "hello")
    kay("tick")
    assert "hello" in kay("inbox").stdout
    bob("tick")
    assert bob("message", "trace", "--json").json == []
    checks = bob("doctor", "--json").json["checks"]
    assert "critical" not in {check["severity"] for check in checks}
    assert any("`http: " in str(check["remedy"]) for check in checks), "monitoring is not enabled"
    assert (
        f"peer setup {url} --code" in kay("init", url, "--as", "ben", *INIT_OPTIONS, code=2).stderr
    )


@pytest.mark.slow
def test_daemon_is_woken_by_messages_after_nats_server_restart(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    bob = PeerCli(tmp_path, env={"PEER_HOME": str(tmp_path / "bob")})
    with running_servers(tmp_path) as servers:
        kay("init", servers.share_url("team"), "--as", "kay", *INIT_OPTIONS)
        bob("join", *kay("member", "invite", "bob").stdout.split()[2:], "--every", "never")
        kay("tick")
        daemon = DaemonProcess(kay, "--json").wait_until_ready()
        try:
            assert "watching for new messages" in daemon.err
            servers.kill(0)
            wait_until(lambda: "cannot be used" in daemon.err)
            servers.start(0)
            wait_until(lambda: "working again" in daemon.err)
            bob("send", "kay", "hello")
            wait_until(lambda: any(tick.get("trigger") == "change" for tick in daemon.ticks))
        finally:
            daemon.stop()


@pytest.mark.integration
def test_watcher_resubscribes_after_nats_server_restart(tmp_path: Path) -> None:
    with running_servers(tmp_path) as servers:
        share = NatsShare.create(servers.share_url("team"))
        woken = threading.Event()
        watcher = StreamWatcher(servers.share_url("team"), woken.set)
        share.make_folder("inbox")
        assert watcher.watch_folders(["inbox"]) is None
        servers.kill(0)
        assert woken.wait(60), "a disconnect must wake the peer"
        servers.start(0)
        assert share.list_names("inbox", 1) == []
        assert watcher.watch_folders(["inbox"]) is None
        woken.clear()
        share.write("inbox/new", b"")
        assert woken.wait(60)


def make_cli_with_context(base: Path, url: str, **context_fields: object) -> PeerCli:
    """Return a CLI whose `nats` context for the stream `team` has the given fields."""
    context = base / "config" / "nats" / "context" / "team.json"
    context.parent.mkdir(parents=True, exist_ok=True)
    context.write_text(json.dumps({"url": url.removesuffix("/team"), **context_fields}))
    return PeerCli(base, {"XDG_CONFIG_HOME": str(base / "config")})


@pytest.mark.integration
def test_credentials_are_read_from_nats_cli_context(
    tmp_path: Path, password_server: LocalNatsServers
) -> None:
    url = password_server.share_url("team")
    stderr = make_cli_with_context(tmp_path, url)(
        "init", url, "--as", "kay", *INIT_OPTIONS, code=5
    ).stderr
    assert "credentials" in stderr
    assert "config/nats/context/team.json" in stderr
    kay = make_cli_with_context(tmp_path, url, user="kay", password="secret", of_no_use_here=True)
    result = kay("init", url, "--as", "kay", *INIT_OPTIONS)
    assert "secret" not in result.stdout + result.stderr
    eve = make_cli_with_context(tmp_path, url, user="eve", password="guess")
    assert "publish" in eve("tick", code=5).stderr


@pytest.mark.integration
def test_connection_reset_during_nats_login_is_reported_as_bad_credentials(tmp_path: Path) -> None:
    def refuse() -> None:
        with suppress(OSError):
            while True:
                with server.accept()[0] as client:
                    client.sendall(b'INFO {"auth_required":true,"max_payload":1024}\r\n')
                    client.recv(1)
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=refuse, daemon=True).start()
        url = f"nats://127.0.0.1:{server.getsockname()[1]}/team"
        result = make_cli_with_context(tmp_path, url)(
            "init", url, "--as", "kay", *INIT_OPTIONS, code=5
        )
    assert "credentials" in result.stderr


@pytest.mark.integration
def test_credentials_are_not_sent_to_other_server_with_same_stream_name(tmp_path: Path) -> None:
    kay = make_cli_with_context(tmp_path, "nats://127.0.0.1:1/team", user="kay", password="secret")
    assert (
        '"url": "nats://'
        in kay("join", get_shared_server().share_url("team"), "--name", "a", code=5).stderr
    )


@pytest.mark.integration
def test_nats_credentials_file_authenticates_the_user(tmp_path: Path) -> None:
    with running_servers(
        tmp_path, extra_config=build_operator_config(tmp_path / "kay.creds")
    ) as servers:
        url = servers.share_url("team")
        make_cli_with_context(tmp_path, url)("init", url, "--as", "kay", *INIT_OPTIONS, code=5)
        make_cli_with_context(tmp_path, url, creds="kay.creds")(
            "init", url, "--as", "kay", *INIT_OPTIONS
        )


@pytest.mark.integration
def test_nats_connection_uses_mutual_tls_and_never_falls_back_to_plain_text(tmp_path: Path) -> None:
    pem = write_certificate(tmp_path / "both.pem")
    tls = f'tls {{ cert_file: "{pem}", key_file: "{pem}", ca_file: "{pem}", verify: true }}'
    with running_servers(tmp_path, extra_config=tls) as servers:
        url = servers.share_url("team")
        plain = get_shared_server().share_url("team")
        for target, ca in ((url, write_certificate(tmp_path / "other.pem")), (plain, pem)):
            kay = make_cli_with_context(tmp_path, target, ca=ca, cert=pem)
            assert "team.json" in kay("init", target, "--as", "kay", *INIT_OPTIONS, code=5).stderr
        make_cli_with_context(tmp_path, url, ca=pem)(
            "init", url, "--as", "kay", *INIT_OPTIONS, code=5
        )
        make_cli_with_context(tmp_path, url, ca=pem, cert=pem)(
            "init", url, "--as", "kay", *INIT_OPTIONS
        )


@pytest.mark.integration
def test_doctor_warns_if_nats_server_does_not_sync_every_write_to_disk(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    bob = PeerCli(tmp_path, env={"PEER_HOME": str(tmp_path / "bob")})
    with running_servers(tmp_path) as servers:
        kay("init", servers.share_url("team"), "--as", "kay", *INIT_OPTIONS)
        bob("join", *kay("member", "invite", "bob").stdout.split()[2:], "--every", "never")
        kay("tick")
        bob("tick")
        [(host, port)] = get_connection(servers.share_url("team")).servers
        file = Path(servers.config_path(0))
        monitored = f"{file.read_text()}\nhttp: {host}:{port + 4000}\n"
        for interval, level in (("always", "ok"), ('"2m"', "warn")):
            servers.kill(0)
            file.write_text(monitored.replace(": always", f": {interval}"))
            servers.start(0)
            checks = bob("doctor", "--json").json["checks"]
            (check,) = (check for check in checks if check["text"].startswith(f"{host}:{port} "))
            assert check["severity"] == level
            assert "`http: " not in str(check["remedy"]), "the monitoring port must have answered"


@pytest.mark.integration
def test_existing_nats_stream_is_used_and_doctor_reports_its_risks(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    url = get_shared_server().share_url("made")
    config = {"name": "made", "subjects": ["made.>"], "max_age": 10**15}
    get_connection(url).request_all(
        [NatsRequest("$JS.API.STREAM.CREATE.made", json.dumps(config).encode())]
    )
    kay("init", url, "--as", "kay", *INIT_OPTIONS)
    remedies = [str(check["remedy"]) for check in kay("doctor", "--json").json["checks"]]
    assert any("`nats stream edit made`" in remedy for remedy in remedies)
    assert any("--max-msgs-per-subject 1" in remedy for remedy in remedies)


@contextmanager
def limited_stream(folder: Path, setting: str, limit_bytes: int) -> Iterator[str]:
    """Run a server with a small `max_payload` or `max_msg_size`, and yield its stream's URL."""
    is_server_limit = setting == "max_payload"
    server_config = f"{setting}: {limit_bytes}" if is_server_limit else ""
    with running_servers(folder, extra_config=server_config) as servers:
        url = servers.share_url("team")
        config = NatsShare.create(url).info()["config"]
        if not is_server_limit:
            update = json.dumps(config | {setting: limit_bytes}).encode()
            get_connection(url).request_all([NatsRequest("$JS.API.STREAM.UPDATE.team", update)])
        yield url


@pytest.mark.integration
def test_attachment_larger_than_max_payload_arrives_with_the_next_message(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    bob = PeerCli(tmp_path, env={"PEER_HOME": str(tmp_path / "bob")})
    (tmp_path / "plan").write_bytes(random.Random(1).randbytes(900_000))
    with limited_stream(tmp_path, "max_payload", 262_144) as url:
        kay("init", url, "--as", "kay", *INIT_OPTIONS)
        bob("join", *kay("member", "invite", "bob").stdout.split()[2:], "--every", "never")
        kay("tick")
        bob("send", "kay", "large", "--attach", "plan")
        bob("send", "kay", "short")
        kay("tick")
        assert {message["text"] for message in kay("inbox", "--json").json} == {"large", "short"}


@pytest.mark.integration
@pytest.mark.parametrize("setting", ["max_payload", "max_msg_size"])
@pytest.mark.parametrize("limit_bytes", [33_792, 65_536, 300_000])
def test_files_of_any_size_fit_a_small_nats_limit(
    tmp_path: Path, setting: str, limit_bytes: int
) -> None:
    with limited_stream(tmp_path, setting, limit_bytes) as url:
        share = NatsShare(url)
        for size in (2**power + extra for power in range(15, 20) for extra in (-1, 0, 1)):
            data = random.Random(size).randbytes(size)
            share.write("file", data)
            assert share.read("file", size) == data
            assert share.read_range("file", size - 9, 20) == data[-9:]
        share.write("file", b"")
        assert share.info()["state"]["messages"] == 1


@pytest.mark.integration
@pytest.mark.parametrize("setting", ["max_payload", "max_msg_size"])
def test_write_and_doctor_name_a_nats_limit_that_is_too_small(tmp_path: Path, setting: str) -> None:
    kay = PeerCli(tmp_path)
    with limited_stream(tmp_path, setting, 16_384) as url:
        kay("init", url, "--as", "kay", *INIT_OPTIONS)
        with pytest.raises(ShareFullError, match=setting):
            NatsShare(url).write("file", bytes(100_000))
        checks = kay("doctor", "--json", code=1).json["checks"]
        assert {check["severity"] for check in checks if setting in check["text"]} == {"critical"}


@pytest.mark.integration
def test_nats_file_in_parts_of_512_kib_is_read_unless_its_size_is_understated() -> None:
    url = get_shared_server().share_url("parts")
    share = NatsShare.create(url)
    part = random.Random(1).randbytes(524_288)
    for name, size in (("honest", 2 * len(part)), ("hostile", 65_536)):
        listing = NatsRequest(f"parts.{name}", size.to_bytes(8) + bytes(32), "parts")
        get_connection(url).request_all([NatsRequest(f"parts.{name}.{'0' * 32}", part), listing])
    assert share.read("honest", 1 << 20) == 2 * part
    with pytest.raises(SpecialFileError):
        share.read("hostile", 1 << 20)


@pytest.mark.parametrize("hosts", ["127.0.0.1:port", "127.0.0.1:99999", "a..b", "[::1", ","])
def test_malformed_nats_url_is_rejected(tmp_path: Path, hosts: str) -> None:
    stderr = PeerCli(tmp_path)("join", f"nats://{hosts}/team", "--name", "ada", code=2).stderr
    assert "nats://HOST:PORT/NAME" in stderr


@pytest.mark.integration
def test_nats_entries_with_unsafe_names_are_omitted_from_listings_but_can_be_removed() -> None:
    """SHARE-3, SHARE-11."""
    url = get_shared_server().share_url("junk")
    seen = list[str]()
    share = NatsShare.create(url)
    get_connection(url).request_all(
        [NatsRequest(f"junk.{token}", b"") for token in ("%2E%2E", "a%2Fb", "%00", "%61")]
    )
    assert share.list_names("", 9) == share.list_names("", 9, seen.append) == []
    assert share.remove_many("", seen) == 4


@pytest.mark.integration
def test_large_file_written_to_nats_is_complete_even_if_last_acknowledgement_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SHARE-9."""
    url = get_shared_server().share_url("unanswered")
    data = bytes(100_000)
    share = NatsShare.create(url)
    request_all = get_connection(url).request_all

    def unanswered(requests: list[NatsRequest]) -> object:
        answers = request_all(requests)
        if any(request.kind == "parts" for request in requests):
            raise ShareError("no answer")
        return answers

    monkeypatch.setattr(get_connection(url), "request_all", unanswered)
    with pytest.raises(ShareError):
        share.write("file", data)
    assert share.read("file", len(data)) == data


@pytest.mark.integration
def test_password_in_nats_url_is_rejected_and_not_echoed(tmp_path: Path) -> None:
    url = get_shared_server().share_url("team").replace("nats://", "nats://kay:secret@")
    stderr = PeerCli(tmp_path)("init", url, "--as", "kay", *INIT_OPTIONS, code=2).stderr
    assert "nats://HOST:PORT/NAME" in stderr
    assert "secret" not in stderr


@pytest.mark.integration
def test_unreachable_nats_server_and_missing_stream_have_different_errors(tmp_path: Path) -> None:
    kay = PeerCli(tmp_path)
    unreachable = kay("join", "nats://127.0.0.1:1/team", "--name", "ada", code=5).stderr
    assert "127.0.0.1:1 " in unreachable
    missing = kay("join", get_shared_server().share_url("nowhere"), "--name", "ada", code=5).stderr
    assert "stream" not in unreachable
    assert "stream name" in missing


@pytest.mark.integration
def test_network_is_found_although_requests_are_lost_for_a_whole_election(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    url = get_shared_server().share_url("election")
    NatsShare.create(url).write("NETWORK.json", b"{}")
    nats = pytest.importorskip("nats")
    request = nats.NATS.request
    remaining_s = 10.0  # NATS starts an election up to nine seconds after the leader's death.

    async def request_without_leader(
        client: object, subject: str, data: bytes, timeout_s: float, **options: object
    ) -> object:
        nonlocal remaining_s
        if remaining_s > 0:
            remaining_s -= timeout_s
            await asyncio.sleep(timeout_s)
            raise nats.errors.TimeoutError
        return await request(client, subject, data, timeout_s, **options)

    monkeypatch.setattr(nats.NATS, "request", request_without_leader)
    assert fetch_marker(url) == b"{}"


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_thousand_messages_arrive_exactly_once_when_nats_leader_dies(tmp_path: Path) -> None:
    """Five peers write to each other, and the leader of three servers is killed during a tick."""
    (tmp_path / "nats").mkdir()
    with running_servers(tmp_path / "nats", 3) as servers:
        network = StreamNetwork(tmp_path, (), url=servers.share_url("team"))
        for name in FIVE_PEERS:
            network.join_and_admit(name)
        network.names = FIVE_PEERS
        sent = Counter[tuple[str, str]]()
        for number in range(50):
            for author in FIVE_PEERS:
                for reader in set(FIVE_PEERS) - {author}:
                    text = f"{number} from {author}"
                    send_note(network.peers[author], reader, text)
                    sent[reader, text] += 1
            if number == 24:
                killer = threading.Timer(0.05, servers.kill, [get_leader_index(network.url)])
                killer.start()
            if number % 5 == 4:
                tick_all_ignoring_outages(network)
        killer.join()
        assert sent.total() == 1_000
        for _ in range(6):
            tick_all_ignoring_outages(network)
        assert count_received(network) == sent
        network.close()


def get_leader_index(url: str) -> int:
    """Return the index of the server that leads the stream."""
    [info] = get_connection(url).request_all([NatsRequest("$JS.API.STREAM.INFO.team", b"")])
    return int(info["cluster"]["leader"].removeprefix("s"))


def tick_all_ignoring_outages(network: StreamNetwork) -> None:
    """Tick every peer once, ignoring share errors."""
    network.clock.advance(60_000)
    for name in FIVE_PEERS:
        with suppress(ShareError):
            network.tick(name)


def count_received(network: StreamNetwork) -> Counter[tuple[str, str]]:
    """Count how often each reader processed each text."""
    return Counter(
        (name, get_text(message.data))
        for name, peer in network.peers.items()
        for message in homes.list_inbox(peer)
    )


def get_text(data: bytes) -> str:
    return str(json.loads(data)["body"]["text"])


@pytest.mark.slow
def test_network_moves_to_nats_and_back_with_messages_in_flight(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    locations = [get_shared_server().share_url("moved"), str(tmp_path / "share")]
    (tmp_path / "large").write_bytes(bytes(range(256)) * 5_000)
    for target in locations:
        cli("send", "scout", target, "--attach", "large", "--as", "core")
        assert target in cli("network", "move", target).stdout
        cli.tick_all(3)
        assert cli("network", "show", "--json").json["unmoved_members"] == []
        assert cli("message", "trace", "--as", "core", "--json").json == []
        if target == locations[0]:
            shutil.rmtree(cli.share)
    messages = cli("inbox", "--as", "scout", "--json").json
    assert sorted(message["text"] for message in messages) == sorted(locations)


@pytest.mark.integration
def test_peer_follows_network_move_to_nats_once_it_gets_the_missing_credentials(
    tmp_path: Path, password_server: LocalNatsServers
) -> None:
    cli = make_network(tmp_path)
    url = password_server.share_url("team")
    allowed = make_cli_with_context(tmp_path, url, user="kay", password="secret")
    allowed("network", "move", url)
    assert "credentials" in cli("join", "share", "--name", "core", code=5).stderr
    cli("tick", "--as", "core")
    assert "peer join DIR" not in cli("status", "attention", "--as", "core").stdout
    allowed("tick", "--as", "core")
    assert "core" not in allowed("network", "show", "--json").json["unmoved_members"]
