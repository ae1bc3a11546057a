"""A blocking client for NATS that sends batches of requests concurrently.

`nats-py` needs an event loop, which runs in one background thread per process. A stream URL has the
form `nats://HOST[,HOST2…]:PORT/STREAM`. URLs are printed and included in invitations, so they
contain no secrets. Credentials and certificates are read from the `nats` CLI's context file,
`~/.config/nats/context/STREAM.json`. They are sent only to the servers in that file's `url`,
because an invitation can name any server.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import re
import ssl
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence, Set
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import urlsplit

from soma_protocol.errors import (
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
    UsageError,
)

if TYPE_CHECKING:
    from nats.aio.client import Client
    from nats.aio.msg import Msg
    from nats.aio.subscription import Subscription

# A round of a leader election takes up to 9 s (`maxElectionTimeoutDefault` in nats-server's
# `raft.go`). This allows for two rounds, and for a request that is lost just before they end.
RETRY_TIMEOUT_S = 22.0
REQUEST_TIMEOUT_S = 3.0  # After this, a request is considered lost and is resent.
_STORE_DELAYS_S = (0, 0.01, 0.03, 0.1, 0.3, 1, 2, 5)  # Between checks that a write was stored.
_MAX_AWAITED_WRITES = 64
_NO_LEADER_CODE = 10008
_KIND_HEADER = re.compile(rb"\r\nSoma: *([^\r]*)")
_STATUS_LINE = re.compile(rb"NATS/1\.0 (\d{3})")
# The subject, the subscription id and an optional reply subject, grouped as `nats-py` expects.
_MESSAGE_FIELDS = rb" +([^ \n]+) +(\d+) +(([^ \n]+) +)?"
_STREAM_URL = re.compile(r"nats://([^/@?#\s]+)/([A-Za-z0-9_-]{1,64})/?\Z")


class NatsRequest(NamedTuple):
    """A request to a NATS subject. A non-empty `kind` is sent as the `Soma` header."""

    subject: str
    data: bytes
    kind: str = ""


# The argument is the subject that was written, or None if writes may have been missed.
WriteCallback = Callable[[str | None], None]


class NatsConnection:
    """A connection to a stream's NATS servers, which connects and reconnects on demand."""

    def __init__(self, url: str) -> None:
        match = _STREAM_URL.match(url)
        self.servers = _parse_servers(match[1]) if match else []
        if match is None or not self.servers:
            raise UsageError(
                f"invalid NATS URL {url.rpartition('@')[2]}",
                "use nats://HOST:PORT/NAME without a password (see the NATS guide)",
            )
        self.hosts = match[1]
        self.stream = match[2]
        self._client: Client | None = None
        self._connect_lock = asyncio.Lock()
        self._pending_subjects: dict[asyncio.Task[Any], str] = {}
        self._last_errors = deque[Exception](maxlen=1)
        self._subscriptions: dict[str, Subscription] = {}  # These belong to `_subscribed_client`.
        self._subscribed_client: Client | None = None
        self._denied_subscriptions: set[str] = set()
        self._awaited_writes: set[asyncio.Task[None]] = set()
        self._on_write: WriteCallback = lambda subject: None

    def request_all(self, requests: Sequence[NatsRequest]) -> list[dict[str, Any]]:
        """Send requests concurrently, and return their JSON responses in order.

        Raises:
            ShareUnavailableError: A request was not answered in time.
            ShareDeniedError: The servers rejected the credentials or denied a request.
            ShareFullError: A request is larger than the server's `max_payload`.
        """
        return self._run_blocking(self._request_all(requests))

    def get_max_payload_bytes(self) -> int:
        """Return the size of the largest request that the connected server accepts."""
        return self._run_blocking(self._get_client()).max_payload

    def set_subscriptions(self, subjects: Set[str], on_write: WriteCallback) -> None:
        """Subscribe to exactly these subjects, and call `on_write` once a new record is readable.

        Raises:
            ShareError: The servers cannot be reached, or deny a subscription.
        """
        from nats import errors

        try:
            self._run_blocking(self._set_subscriptions(subjects, on_write))
        except errors.Error as error:
            raise ShareUnavailableError(f"lost the connection to {self.hosts} ({error})") from error

    def _run_blocking[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, _get_event_loop()).result()

    async def _request_all(self, requests: Sequence[NatsRequest]) -> list[dict[str, Any]]:
        return await asyncio.gather(*map(self._request_with_retry, requests))

    async def _request_with_retry(
        self,
        request: NatsRequest,
    ) -> dict[str, Any]:
        """Send one request, retrying until the deadline. All requests are idempotent."""
        now = asyncio.get_running_loop().time
        from nats import errors

        deadline = now() + RETRY_TIMEOUT_S
        headers = {"Soma": request.kind} if request.kind else None
        while True:
            client = await self._get_client()
            pending = asyncio.ensure_future(
                client.request(request.subject, request.data, REQUEST_TIMEOUT_S, headers=headers)
            )
            self._pending_subjects[pending] = request.subject.lower()
            try:
                response: dict[str, Any] = json.loads((await pending).data)
                if response.get("error", {}).get("err_code") == _NO_LEADER_CODE:
                    raise errors.NoRespondersError
            except asyncio.CancelledError:
                raise _make_denied_error(request.subject) from None
            except errors.MaxPayloadError as error:
                raise ShareFullError(
                    f"the NATS server's max_payload of {client.max_payload} bytes is too small",
                    "ask the server's administrator to raise it",
                ) from error
            except (errors.Error, OSError, ValueError, AttributeError) as error:
                # This includes malformed responses.
                if now() >= deadline:
                    raise ShareUnavailableError(
                        f"no response from the NATS stream {self.stream} at {self.hosts} "
                        f"({str(error) or type(error).__name__})",
                        "check that JetStream is enabled and that a majority of its servers are "
                        "running",
                    ) from error
                await asyncio.sleep(0.1)
            else:
                return response
            finally:
                del self._pending_subjects[pending]

    async def _get_client(self) -> Client:
        async with self._connect_lock:
            if self._client is None or self._client.is_closed:
                self._client = await self._connect()
            return self._client

    async def _connect(self) -> Client:
        from nats import errors

        client = _create_client()
        context = _load_context(self.stream)
        self._last_errors.clear()
        if context and not {*self.servers} <= {*_parse_servers(context.get("url", ""))}:
            raise ShareDeniedError(
                f"the credentials in {_context_path(self.stream)} are not for {self.hosts}",
                f'if you trust these servers, set "url": "nats://{self.hosts}" in that file',
            )
        hosts = [
            f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in self.servers
        ]
        try:
            await client.connect(
                [f"nats://{host}" for host in hosts],
                name="soma-network",
                error_cb=self._handle_client_error,
                connect_timeout=3,
                disconnected_cb=self._report_missed_writes,
                reconnected_cb=self._report_missed_writes,
                reconnect_time_wait=0,
                max_reconnect_attempts=1,  # After that, the next request reconnects.
                **_build_auth_options(context),
            )
        except (errors.Error, OSError) as error:
            cause = self._last_errors.pop() if self._last_errors else error
            detail = " ".join((str(cause) or type(cause).__name__).split())
            # A server that rejects a client disconnects at once, possibly before its message.
            is_reset = isinstance(cause, ConnectionResetError | BrokenPipeError)
            if is_reset or re.search("auth|ssl|tls|secure", detail, re.IGNORECASE):
                raise ShareDeniedError(
                    f"cannot log in to the NATS server {self.hosts} ({detail})",
                    f"check the credentials and TLS certificates in {_context_path(self.stream)}",
                ) from error
            raise ShareUnavailableError(
                f"cannot reach a NATS server at {self.hosts} ({detail})",
                "check the address and that the server is running",
            ) from error
        return client

    async def _handle_client_error(self, error: Exception) -> None:
        """Record a client error, and cancel denied requests, which get no other response."""
        self._last_errors.append(error)
        message = str(error).lower()
        if "permissions violation" in message:
            for request, subject in self._pending_subjects.items():
                if f'"{subject}"' in message:
                    request.cancel()
            if denied := re.search(r'subscription to "([^"]+)"', message):
                self._denied_subscriptions.add(denied[1])

    async def _set_subscriptions(self, subjects: Set[str], on_write: WriteCallback) -> None:
        client = await self._get_client()
        self._on_write = on_write
        if client is not self._subscribed_client:
            self._subscribed_client = client
            self._subscriptions = {}
            self._denied_subscriptions.clear()
        for subject in self._subscriptions.keys() - subjects:
            await self._subscriptions.pop(subject).unsubscribe()
        if added := subjects - self._subscriptions.keys():
            for subject in added:
                self._subscriptions[subject] = await client.subscribe(subject, cb=self._on_message)
            # A denial arrives before the response to any later request.
            await self._request_with_retry(NatsRequest(f"$JS.API.STREAM.INFO.{self.stream}", b""))
        for subject in sorted(subjects):
            if subject.lower() in self._denied_subscriptions:
                raise ShareDeniedError(f"these credentials may not subscribe to {subject}")

    async def _on_message(self, message: Msg) -> None:
        if len(self._awaited_writes) >= _MAX_AWAITED_WRITES:
            self._on_write(message.subject)
            return
        task = asyncio.ensure_future(self._report_when_stored(message.subject))
        self._awaited_writes.add(task)
        task.add_done_callback(self._awaited_writes.discard)

    async def _report_when_stored(self, subject: str) -> None:
        """Wait for a record, because subscribers get a message before the replicas store it."""
        query = json.dumps({"subjects_filter": subject}).encode()
        request = NatsRequest(f"$JS.API.STREAM.INFO.{self.stream}", query)
        with suppress(ShareError, KeyError, AttributeError):
            for delay_s in _STORE_DELAYS_S:
                await asyncio.sleep(delay_s)
                if (await self._request_with_retry(request))["state"].get("subjects"):
                    break
        self._on_write(subject)

    async def _report_missed_writes(self) -> None:
        self._on_write(None)


def parse_kind(headers: bytes) -> str | None:
    """Return the value of the `Soma` header in a record's raw headers, or None if it is absent."""
    match = _KIND_HEADER.search(headers)
    return match[1].decode("ascii", "replace") if match else None


def _create_client() -> Client:
    """Return a client that can parse every message that a server delivers.

    Servers pass on truncated headers, and subjects with invalid UTF-8 or form feeds. After any of
    these, `nats-py` stops reading but stays connected, so one stored record would disable every
    reader. The library has no public hook for its parser.
    """
    from nats.aio.client import Client
    from nats.protocol import parser

    parser.MSG_RE = re.compile(rb"MSG" + _MESSAGE_FIELDS + rb"(\d+)\r\n")
    parser.HMSG_RE = re.compile(rb"HMSG" + _MESSAGE_FIELDS + rb"(\d+) +(\d+)\r\n")

    class TolerantClient(Client):
        async def _process_msg(
            self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes
        ) -> None:
            subject = subject.decode(errors="replace").encode()
            reply = reply.decode(errors="replace").encode()
            await super()._process_msg(sid, subject, reply, data, headers)

        async def _process_headers(self, headers: bytes | None) -> dict[str, str] | None:
            status = _STATUS_LINE.match(headers or b"")
            return {"Status": status[1].decode()} if status else None

    return TolerantClient()


def _make_denied_error(subject: str) -> ShareDeniedError:
    return ShareDeniedError(
        f"the NATS server does not allow these credentials to publish to {subject}",
        "ask the server's administrator for permission",
    )


@lru_cache(maxsize=64)
def get_connection(url: str) -> NatsConnection:
    """Return this process's shared connection for a stream URL; raise UsageError if invalid."""
    return NatsConnection(url)


@lru_cache(maxsize=1)
def _get_event_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="nats", daemon=True).start()
    return loop


def _parse_servers(hosts: str) -> list[tuple[str, int]]:
    """Parse comma-separated hosts, or return [] if any is invalid. Ports default to the last."""
    try:
        urls = [
            urlsplit("//" + host_text.strip().rpartition("//")[2]) for host_text in hosts.split(",")
        ]
        servers = [(url.hostname or "", url.port or urls[-1].port or 4222) for url in urls]
        return servers if all(host.encode("idna") for host, _ in servers) else []
    except ValueError:
        return []


def _context_path(stream: str) -> str:
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return os.path.join(config, "nats", "context", f"{stream}.json")


def _load_context(stream: str) -> dict[str, str]:
    """Load the `nats` CLI's context that is named after the stream, or {} if there is none."""
    path = _context_path(stream)
    try:
        with open(path, "rb") as file:
            fields = json.load(file)
        return {
            name: os.path.expanduser(value) if name in ("ca", "cert", "key", "creds") else value
            for name, value in fields.items()
            if value and isinstance(value, str)
        }
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, AttributeError, TypeError) as error:
        raise ShareDeniedError(
            f"cannot read {path} ({error})", "fix or remove that file"
        ) from error


def _build_auth_options(context: dict[str, str]) -> dict[str, Any]:
    """Convert a `nats` CLI context to the connection options of `nats-py`."""
    options: dict[str, Any] = {
        name: context[name] for name in ("user", "password", "token") if name in context
    }
    try:
        if "ca" in context or "cert" in context:
            options["tls"] = ssl.create_default_context(cafile=context.get("ca"))
            if "cert" in context:
                options["tls"].load_cert_chain(context["cert"], context.get("key"))
        if "creds" in context:
            with open(context["creds"], encoding="ascii") as file:
                jwt, seed = re.findall(r"-----BEGIN [^\n]*-----\s+(\S+)", file.read())
            _sign_nonce(seed, "")  # Detect a damaged seed now and not while connecting.
            options["user_jwt_cb"] = jwt.encode
            options["signature_cb"] = lambda nonce: _sign_nonce(seed, nonce)
    except (OSError, ValueError) as error:
        raise ShareDeniedError(f"cannot read the NATS credentials ({error})") from error
    return options


def _sign_nonce(seed: str, nonce: str) -> bytes:
    """Sign a nonce with an nkeys seed: two prefix bytes, the key, and two checksum bytes."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    raw = base64.b32decode(seed + "=" * (-len(seed) % 8))[2:34]
    return base64.b64encode(Ed25519PrivateKey.from_private_bytes(raw).sign(nonce.encode()))
