"""Real git servers on 127.0.0.1: `git http-backend` behind TLS, and OpenSSH's `sshd`.

A server's `environment` holds the variables with which git trusts it and logs in. The
`https_server` and `ssh_server` fixtures also set them for the test and its subprocesses.
"""

from __future__ import annotations

import getpass
import gzip
import os
import secrets
import shlex
import shutil
import ssl
import subprocess
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.servers.ports import reserve_port

_KEY_CERT_SIGN = 5  # Its bit in a key usage (RFC 5280, 4.2.1.3).
HOST = "127.0.0.1"
# Before a large push, git checks its login with a request that has only this flush packet.
LOGIN_PROBE = b"0000"


@dataclass
class Traffic:
    """The requests that an HTTPS server has received.

    Attributes:
        requests: All HTTP requests, including login challenges and refused requests.
        fetches: Runs of `git fetch` or `git ls-remote` that were let in.
        attempted_pushes: Runs of `git push` that were let in.
        successful_pushes: Pushes that updated a ref, whether or not the client got the reply.
        bytes_up: The size of the request bodies.
        bytes_down: The size of the response bodies.
    """

    requests: int = 0
    fetches: int = 0
    attempted_pushes: int = 0
    successful_pushes: int = 0
    bytes_up: int = 0
    bytes_down: int = 0


class GitServer:
    """A directory of bare repositories that a subclass serves at `base_url`."""

    base_url: str
    environment: dict[str, str]

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        # The server must not see the client's git settings.
        self.server_environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}

    def create_repository(self, name: str = "team") -> str:
        """Create an empty repository and return its URL."""
        self.get_path(name).mkdir()
        self.run_git("init", "--quiet", "--bare", "--template=", name=name)
        # A detached `git gc` would outlive the test.
        self.run_git("config", "gc.autoDetach", "false", name=name)
        return f"{self.base_url}/{name}.git"

    def get_path(self, name: str = "team") -> Path:
        """Return the directory of a repository."""
        return self.directory / f"{name}.git"

    def run_git(self, *arguments: str, name: str = "team") -> bytes:
        """Run git in a repository as the server's administrator, and return its output."""
        command = ["git", f"--git-dir={self.get_path(name)}", *arguments]
        return subprocess.check_output(command, env=self.server_environment)


class HttpsGitServer(GitServer):
    """A smart HTTP server with TLS, basic authentication and faults that a test can switch on.

    Attributes:
        config_file: The client's global git configuration, with the CA and a credential helper.
        credentials_file: The helper's store. Without it, the client has no login.
        traffic: The counters since the start or the last `reset_traffic`.
        allow_anonymous_read: Allow fetches without a login.
        is_dumb: Offer only the legacy protocol, in which a client downloads plain files.
        is_down: Close every connection without a reply.
        is_rate_limited: Answer every request with status 429.
        refuse_pushes: Answer pushes with status 403, as for a read-only token.
        latency_s: The delay before each reply.
        push_requests_to_drop: The number of coming pushes to disconnect before they are applied.
        push_replies_to_drop: The number of coming successful pushes to leave without a reply.
        on_push: Called with the client's TCP port after a push has arrived and before it is
            applied, on the thread of that request.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.traffic = Traffic()
        self.allow_anonymous_read = False
        self.is_dumb = False
        self.is_down = False
        self.is_rate_limited = False
        self.refuse_pushes = False
        self.latency_s = 0.0
        self.push_requests_to_drop = 0
        self.push_replies_to_drop = 0
        self.on_push: Callable[[int], object] | None = None
        self.lock = threading.Lock()

        ca_file, server_file = write_certificates(directory)
        self._listener = _TlsListener(self, server_file)
        address = f"{HOST}:{self._listener.server_port}"
        self.base_url = f"https://{address}"
        login = f"git:{secrets.token_hex(8)}"
        self.authorization = f"Basic {b64encode(login.encode()).decode()}"
        self.credentials_file = directory / "credentials"
        self.credentials_file.write_text(f"username=git\npassword={login.partition(':')[2]}\n")
        # Unlike `git credential-store`, this helper takes no lock that a killed client could leave.
        helper = f"!cat {shlex.quote(self.credentials_file.as_posix())} 2>/dev/null; :"
        self.config_file = directory / "gitconfig"
        self.config_file.write_text(
            "[include]\npath = ~/.gitconfig\n"
            f'[http]\nsslCAInfo = "{ca_file.as_posix()}"\nproxy = ""\n'
            f'[credential "{self.base_url}"]\nhelper = "{helper}"\n'
        )
        self.environment = {
            "GIT_CONFIG_GLOBAL": str(self.config_file),
            "GIT_SSL_CAINFO": str(ca_file),
            "GIT_SSL_CAPATH": str(
                directory / "none"
            ),  # The system's certificates are slow to load.
        }
        threading.Thread(target=self._listener.serve_forever, args=(0.05,), daemon=True).start()

    def reset_traffic(self) -> Traffic:
        """Return the counters and start new ones."""
        with self.lock:
            traffic = self.traffic
            self.traffic = Traffic()
        return traffic

    def close(self) -> None:
        """Stop listening."""
        self._listener.shutdown()
        self._listener.server_close()


class _TlsListener(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, git: HttpsGitServer, certificate_file: Path) -> None:
        super().__init__((HOST, 0), _GitHandler)
        self.git = git
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate_file)
        self.socket = context.wrap_socket(
            self.socket, server_side=True, do_handshake_on_connect=False
        )


class _GitHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _TlsListener

    def handle(self) -> None:
        # Clients get killed, and the faults close the connection by raising.
        with suppress(ConnectionError, ssl.SSLError):
            super().handle()

    def log_message(self, format: str, *args: object) -> None:
        """Keep the test output free of access logs."""

    def do_GET(self) -> None:
        self.do_POST()

    def do_POST(self) -> None:
        git = self.server.git
        body = self._read_body()
        with git.lock:
            git.traffic.requests += 1
            git.traffic.bytes_up += len(body)
        if git.is_down:
            raise ConnectionAbortedError
        time.sleep(git.latency_s)
        is_push = self.path.endswith("git-receive-pack")
        needs_login = is_push or not git.allow_anonymous_read
        if git.is_rate_limited:
            self._reply(HTTPStatus.TOO_MANY_REQUESTS, {"Retry-After": "60"})
        elif needs_login and self.headers["Authorization"] != git.authorization:
            self._reply(HTTPStatus.UNAUTHORIZED, {"WWW-Authenticate": 'Basic realm="git"'})
        elif is_push and git.refuse_pushes:
            self._reply(HTTPStatus.FORBIDDEN, {})
        elif self.command == "GET":
            with git.lock:
                git.traffic.attempted_pushes += is_push
                git.traffic.fetches += self.path.endswith("git-upload-pack")
            self._reply(*self._run_backend(body))
        elif is_push and body != LOGIN_PROBE:
            self._apply_push(body)
        else:
            self._reply(*self._run_backend(body))

    def _apply_push(self, body: bytes) -> None:
        git = self.server.git
        if on_push := git.on_push:
            on_push(self.client_address[1])
        with git.lock:
            if git.push_requests_to_drop:
                git.push_requests_to_drop -= 1
                self._disconnect()
        status, headers, report = self._run_backend(body)
        with git.lock:
            if b"ok refs/" in report:
                git.traffic.successful_pushes += 1
                if git.push_replies_to_drop:
                    git.push_replies_to_drop -= 1
                    self._disconnect()
        self._reply(status, headers, report)

    def _disconnect(self) -> None:
        # Without the start of a reply, curl would silently repeat the request.
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n")
        raise ConnectionAbortedError

    def _read_body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self._read_exactly(int(self.headers.get("Content-Length", 0)))
        chunks = []
        while size := int(self.rfile.readline() or b"0", 16):
            chunks.append(self._read_exactly(size + 2)[:-2])
        self._read_exactly(2)
        return b"".join(chunks)

    def _read_exactly(self, size: int) -> bytes:
        data = self.rfile.read(size)
        if len(data) < size:
            raise ConnectionAbortedError
        return data

    def _run_backend(self, body: bytes) -> tuple[int, dict[str, str], bytes]:
        """Run `git http-backend` as a CGI program, and return its status, headers and body."""
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        path, _, query = self.path.partition("?")
        environment = {
            **self.server.git.server_environment,
            "GIT_PROJECT_ROOT": str(self.server.git.directory),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": "" if self.server.git.is_dumb else query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "CONTENT_LENGTH": str(len(body)),
            "REMOTE_USER": "git",
        }
        process = subprocess.run(
            ["git", "http-backend"], input=body, env=environment, capture_output=True
        )
        head, _, content = process.stdout.partition(b"\r\n\r\n")
        headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
        return int(headers.pop("Status", "200")[:3]), headers, content

    def _reply(self, status: int, headers: dict[str, str], body: bytes = b"") -> None:
        with self.server.git.lock:
            self.server.git.traffic.bytes_down += len(body)
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


def write_certificates(directory: Path) -> tuple[Path, Path]:
    """Write and return a new CA's certificate, and a server's certificate with its key."""
    ca_key, server_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    ca_name, server_name = map(x509.Name.from_rfc4514_string, ("CN=test CA", f"CN={HOST}"))
    since, until = (datetime(year, 1, 1, tzinfo=UTC) for year in (2000, 2200))
    ca = x509.CertificateBuilder(ca_name, ca_name, ca_key.public_key(), 1, since, until)
    ca = ca.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    # Python's strict verification requires a key usage and the key identifiers of RFC 5280.
    usage = x509.KeyUsage(*(bit == _KEY_CERT_SIGN for bit in range(9)))
    key_id = x509.SubjectKeyIdentifier.from_public_key(ca_key.public_key())
    ca = ca.add_extension(usage, critical=True).add_extension(key_id, critical=False)
    server = x509.CertificateBuilder(ca_name, server_name, server_key.public_key(), 2, since, until)
    alt_names = x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST))])
    server = server.add_extension(alt_names, critical=False)
    issuer_id = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)
    server = server.add_extension(issuer_id, critical=False)
    ca_file = directory / "ca.pem"
    ca_file.write_bytes(ca.sign(ca_key, SHA256()).public_bytes(Encoding.PEM))
    server_file = directory / "server.pem"
    server_file.write_bytes(
        server.sign(ca_key, SHA256()).public_bytes(Encoding.PEM)
        + server_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    return ca_file, server_file


class SshGitServer(GitServer):
    """An `sshd` that lets the current user run git with a new key. Skips the test if missing.

    The client also knows the server as `githost`, for URLs of the form `githost:PATH`.

    Attributes:
        authorized_keys: The server's list of keys. Without it, the client has no login.
        known_hosts: The client's list of host keys.
    """

    def __init__(self, directory: Path) -> None:
        sshd = shutil.which("sshd") or shutil.which("sshd", path="/usr/sbin")
        if not sshd or os.name != "posix":
            pytest.skip("sshd is not installed")
        super().__init__(directory)
        self.port = reserve_port()
        self.base_url = f"ssh://{getpass.getuser()}@{HOST}:{self.port}{directory}"
        self.authorized_keys = directory / "authorized_keys"
        self.authorized_keys.write_text(f"restrict {self._generate_key('client_key')}")
        self.known_hosts = directory / "known_hosts"
        self.known_hosts.write_text(f"[{HOST}]:{self.port} {self._generate_key('host_key')}")
        client_config = directory / "ssh_config"
        client_config.write_text(
            f'IdentityFile "{directory}/client_key"\nIdentitiesOnly yes\n'
            f'UserKnownHostsFile "{self.known_hosts}"\nKexAlgorithms curve25519-sha256\n'
            f"Host githost\nHostName {HOST}\nPort {self.port}\n"
        )
        self.environment = {"GIT_SSH_COMMAND": shlex.join(["ssh", "-F", str(client_config)])}
        server_config = directory / "sshd_config"
        pid_file = directory / "sshd.pid"
        server_config.write_text(
            f'ListenAddress {HOST}:{self.port}\nHostKey "{directory}/host_key"\n'
            f'AuthorizedKeysFile "{self.authorized_keys}"\nPidFile "{pid_file}"\n'
            "AuthenticationMethods publickey\nStrictModes no\nAcceptEnv GIT_PROTOCOL\n"
            f'SetEnv "HOME={directory}"\n'
        )
        # When it runs as root, sshd needs this directory, which its service normally creates.
        with suppress(OSError):
            Path("/run/sshd").mkdir(mode=0o755)
        log = directory / "sshd.log"
        self._process = ChildProcess([sshd, "-D", "-f", server_config, "-E", log])
        wait_until(lambda: pid_file.exists() or self._process.poll() is not None)
        assert self._process.poll() is None, log.read_text()

    def _generate_key(self, name: str) -> str:
        """Write a new key pair and return the public key."""
        file = self.directory / name
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", file], check=True)
        return file.with_suffix(".pub").read_text()

    def close(self) -> None:
        """Stop the server."""
        self._process.end()


@pytest.fixture
def https_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[HttpsGitServer]:
    """Run an HTTPS server that git trusts and has a login for."""
    with closing(HttpsGitServer(tmp_path / "https-server")) as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.fixture
def ssh_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SshGitServer]:
    """Run an SSH server that git trusts and has a key for."""
    with closing(SshGitServer(tmp_path / "ssh-server")) as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        yield server
