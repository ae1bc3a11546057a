"""A connection to NATS servers, for code that waits: requests go out together, answers come back.

`nats-py` lives in an event loop, which runs in one thread for the whole process. A place is
`nats://HOST[,HOST2…]:PORT/STREAM`. Credentials and certificates stand where the program `nats`
keeps them, in `~/.config/nats/context/STREAM.json`: a place is printed and invited with, so it
holds no secret. They go only to the servers that its `url` names, since anybody can invite.
It does *not* know what is said; that stands in `registry/soma_registry/nats.py`.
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
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar
from urllib.parse import urlsplit

from soma_protocol.errors import ShareDeniedError, ShareUnavailableError, UsageError

if TYPE_CHECKING:
    from nats.aio.client import Client
    from nats.aio.subscription import Subscription

T = TypeVar("T")
RETRY_TIMEOUT_S = 8.0  # as long as servers take to agree on a new leader
REQUEST_TIMEOUT_S = 3.0  # then the question may be lost, and is asked again
_NO_LEADER_CODE = 10008
_STREAM_URL = re.compile(r"nats://([^/@?#\s]+)/([A-Za-z0-9_-]{1,64})/?\Z")


class NatsRequest(NamedTuple):
    """What is published to a subject that answers; `kind` says what a stored record is."""

    subject: str
    data: bytes
    kind: str = ""


class NatsConnection:
    """Connected when first used, and again after the servers were away for long."""

    def __init__(self, url: str) -> None:
        found = _STREAM_URL.match(url)
        self.servers = _parse_servers(found[1]) if found else []
        if found is None or not self.servers:
            raise UsageError(
                f"{url.rpartition('@')[2]} is no place of a network; one on NATS is called"
                " nats://HOST:PORT/NAME, without any password (see the guide about NATS)"
            )
        self.hosts = found[1]
        self.stream = found[2]
        self._client: Client | None = None
        self._connect_lock = asyncio.Lock()
        self._pending_subjects: dict[asyncio.Task[Any], str] = {}
        self._last_errors = deque[Exception](maxlen=1)  # the last that the client noticed
        self._subscriptions: dict[str, Subscription] = {}  # what `_told_by` tells of
        self._subscribed_client: Client | None = None
        self._on_change: Callable[[], Coroutine[Any, Any, None]] | None = None

    def request_all(self, requests: Sequence[NatsRequest]) -> list[dict[str, Any]]:
        """The answers, in order, to what is asked at once.

        ShareUnavailableError where nobody answers in time, ShareDeniedError where the servers
        refuse who asks.
        """
        return self._run_blocking(self._request_all(requests))

    def set_subscriptions(self, subjects: Set[str], on_change: Callable[[], None]) -> None:
        """From now on `hint` is called when something is written to just these subjects."""
        from nats import errors

        try:
            self._run_blocking(self._set_subscriptions(subjects, on_change))
        except errors.Error as error:
            raise ShareUnavailableError(f"{self.hosts} went away ({error})") from error

    def _run_blocking(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, _get_event_loop()).result()

    async def _request_all(self, requests: Sequence[NatsRequest]) -> list[dict[str, Any]]:
        return await asyncio.gather(*map(self._request_with_retry, requests))

    async def _request_with_retry(self, request: NatsRequest) -> dict[str, Any]:
        """One answer. Whatever is asked twice does the same as if it was asked once."""
        now = asyncio.get_running_loop().time
        from nats import errors

        until = now() + RETRY_TIMEOUT_S
        headers = {"Soma": request.kind} if request.kind else None
        while True:
            client = await self._get_client()
            request_ = asyncio.ensure_future(
                client.request(request.subject, request.data, REQUEST_TIMEOUT_S, headers=headers)
            )
            self._pending_subjects[request_] = request.subject.lower()
            try:
                answer: dict[str, Any] = json.loads((await request_).data)
                if answer.get("error", {}).get("err_code") == _NO_LEADER_CODE:
                    raise errors.NoRespondersError
            except asyncio.CancelledError:
                raise ShareDeniedError(
                    f"the NATS server lets nobody with these credentials write to {request.subject};"
                    " its administrator can allow it"
                ) from None
            except (errors.Error, OSError, ValueError, AttributeError) as error:  # or nonsense
                if now() > until:
                    raise ShareUnavailableError(
                        f"no answer from the NATS stream {self.stream} at {self.hosts}"
                        f" ({str(error) or type(error).__name__}); is JetStream on, and are most of"
                        " its servers running?"
                    ) from error
                await asyncio.sleep(0.1)
            else:
                return answer
            finally:
                del self._pending_subjects[request_]

    async def _get_client(self) -> Client:
        async with self._connect_lock:
            if self._client is None or self._client.is_closed:
                self._client = await self._connect()
            return self._client

    async def _connect(self) -> Client:
        from nats import errors
        from nats.aio.client import Client

        client = Client()
        context = _load_context(self.stream)
        self._last_errors.clear()
        if context and not {*self.servers} <= {*_parse_servers(context.get("url", ""))}:
            raise ShareDeniedError(
                f"{_context_path(self.stream)} is not meant for {self.hosts}; if these servers are"
                f' yours, write into it "url": "nats://{self.hosts}"'
            )
        hosts = [f"[{h}]:{port}" if ":" in h else f"{h}:{port}" for h, port in self.servers]
        try:
            await client.connect(
                [f"nats://{host}" for host in hosts],
                name="soma-network",
                error_cb=self._handle_client_error,
                connect_timeout=3,
                disconnected_cb=self._notify_change,
                reconnected_cb=self._notify_change,
                reconnect_time_wait=0,
                max_reconnect_attempts=1,  # then the next ask connects
                **_build_auth_options(context),
            )
        except (errors.Error, OSError) as error:
            fault = self._last_errors.pop() if self._last_errors else error
            what = " ".join((str(fault) or type(fault).__name__).split())
            if re.search("ssl|tls|secure", what, re.IGNORECASE):
                raise ShareDeniedError(
                    f"no trusted encrypted connection to {self.hosts} ({what});"
                    f" check `ca`, `cert` and `key` in {_context_path(self.stream)}"
                ) from error
            if "auth" in what.lower():
                raise ShareDeniedError(
                    f"the NATS server {self.hosts} refuses the credentials ({what});"
                    f" {_context_path(self.stream)} names them"
                ) from error
            if isinstance(fault, ConnectionResetError | BrokenPipeError):
                # A server that refuses hangs up at once, and the reset can overtake its reason.
                raise ShareDeniedError(
                    f"{self.hosts} hangs up, as a NATS server does that refuses the credentials;"
                    f" {_context_path(self.stream)} names them"
                ) from error
            raise ShareUnavailableError(
                f"no NATS server answers at {self.hosts} ({what}); check that it runs, and its name"
            ) from error
        return client

    async def _handle_client_error(self, error: Exception) -> None:
        """What the client notices; a refused question gets no other answer."""
        self._last_errors.append(error)
        said = str(error).lower()
        if "permissions violation" in said:
            for request, subject in self._pending_subjects.items():
                if f'"{subject}"' in said:
                    request.cancel()

    async def _set_subscriptions(self, subjects: Set[str], on_change: Callable[[], None]) -> None:
        client = await self._get_client()

        async def heard(message: object = None) -> None:
            on_change()

        self._on_change = heard  # what was written while nobody was connected was not heard
        if client is not self._subscribed_client:
            self._subscribed_client = client
            self._subscriptions = {}
        for subject in self._subscriptions.keys() - subjects:
            await self._subscriptions.pop(subject).unsubscribe()
        for subject in subjects - self._subscriptions.keys():
            self._subscriptions[subject] = await client.subscribe(subject, cb=heard)

    async def _notify_change(self) -> None:
        if self._on_change is not None:
            await self._on_change()


@lru_cache(maxsize=64)
def get_connection(url: str) -> NatsConnection:
    """The one connection of this process to a place; UsageError for what is none."""
    return NatsConnection(url)


@lru_cache(maxsize=1)
def _get_event_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="nats", daemon=True).start()
    return loop


def _parse_servers(hosts: str) -> list[tuple[str, int]]:
    """Who has no port has that of the last one; none at all where one is no address."""
    try:
        urls = [urlsplit("//" + one.strip().rpartition("//")[2]) for one in hosts.split(",")]
        found = [(url.hostname or "", url.port or urls[-1].port or 4222) for url in urls]
        return found if all(host.encode("idna") for host, _ in found) else []
    except ValueError:
        return []


def _context_path(stream: str) -> str:
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return os.path.join(config, "nats", "context", f"{stream}.json")


def _load_context(stream: str) -> dict[str, str]:
    """What the program `nats` knows under the name of the stream."""
    path = _context_path(stream)
    try:
        with open(path, "rb") as file:
            found = json.load(file)
        return {
            name: os.path.expanduser(value) if name in ("ca", "cert", "key", "creds") else value
            for name, value in found.items()
            if value and isinstance(value, str)
        }
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, AttributeError, TypeError) as error:
        raise ShareDeniedError(f"{path} cannot be read ({error}); correct it") from error


def _build_auth_options(context: dict[str, str]) -> dict[str, Any]:
    """The same in the words of `nats-py`."""
    found: dict[str, Any] = {
        name: context[name] for name in ("user", "password", "token") if name in context
    }
    try:
        if "ca" in context or "cert" in context:
            found["tls"] = ssl.create_default_context(cafile=context.get("ca"))
            if "cert" in context:
                found["tls"].load_cert_chain(context["cert"], context.get("key"))
        if "creds" in context:
            with open(context["creds"], encoding="ascii") as file:
                jwt, seed = re.findall(r"-----BEGIN [^\n]*-----\s+(\S+)", file.read())
            _sign_nonce(seed, "")  # a damaged one is found here, and not while connecting
            found["user_jwt_cb"] = jwt.encode
            found["signature_cb"] = lambda nonce: _sign_nonce(seed, nonce)
    except (OSError, ValueError) as error:
        raise ShareDeniedError(f"the credentials for NATS cannot be read ({error})") from error
    return found


def _sign_nonce(seed: str, nonce: str) -> bytes:
    """As the package `nkeys` does it: two bytes of prefix, the seed, two of checksum."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    raw = base64.b32decode(seed + "=" * (-len(seed) % 8))[2:34]
    return base64.b64encode(Ed25519PrivateKey.from_private_bytes(raw).sign(nonce.encode()))
