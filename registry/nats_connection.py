"""A connection to NATS servers, for code that waits: requests go out together, answers come back.

`nats-py` lives in an event loop, which runs in one thread for the whole process. A place is
`nats://HOST[,HOST2…]:PORT/STREAM`. Credentials and certificates stand where the program `nats`
keeps them, in `~/.config/nats/context/STREAM.json`: a place is printed and invited with, so it
holds no secret. They go only to the servers that its `url` names, since anybody can invite.
It does *not* know what is said; that stands in `registry/nats.py`.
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

from protocol.errors import ShareDeniedError, ShareUnavailableError, UsageError

if TYPE_CHECKING:
    from nats.aio.client import Client
    from nats.aio.subscription import Subscription

T = TypeVar("T")
patience_seconds = 8.0  # as long as servers take to agree on a new leader
answer_seconds = 3.0  # then the question may be lost, and is asked again
_no_leader = 10008
_place = re.compile(r"nats://([^/@?#\s]+)/([A-Za-z0-9_-]{1,64})/?\Z")


class Ask(NamedTuple):
    """What is published to a subject that answers; `kind` says what a stored record is."""

    subject: str
    data: bytes
    kind: str = ""


class Connection:
    """Connected when first used, and again after the servers were away for long."""

    def __init__(self, place: str) -> None:
        found = _place.match(place)
        self.servers = _servers(found[1]) if found else []
        if found is None or not self.servers:
            raise UsageError(
                f"{place.rpartition('@')[2]} is no place of a network; one on NATS is called"
                " nats://HOST:PORT/NAME, without any password (see the guide about NATS)"
            )
        self.hosts, self.stream = found[1], found[2]
        self._client: Client | None = None
        self._opening = asyncio.Lock()
        self._asked: dict[asyncio.Task[Any], str] = {}
        self._faults = deque[Exception](maxlen=1)  # the last that the client noticed
        self._heard: dict[str, Subscription] = {}  # what `_told_by` tells of
        self._told_by: Client | None = None
        self._changed: Callable[[], Coroutine[Any, Any, None]] | None = None

    def ask(self, asks: Sequence[Ask]) -> list[dict[str, Any]]:
        """The answers, in order, to what is asked at once.

        ShareUnavailableError where nobody answers in time, ShareDeniedError where the servers
        refuse who asks.
        """
        return self._run(self._ask_all(asks))

    def follow(self, subjects: Set[str], hint: Callable[[], None]) -> None:
        """From now on `hint` is called when something is written to just these subjects."""
        from nats import errors

        try:
            self._run(self._follow(subjects, hint))
        except errors.Error as error:
            raise ShareUnavailableError(f"{self.hosts} went away ({error})") from error

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, _loop()).result()

    async def _ask_all(self, asks: Sequence[Ask]) -> list[dict[str, Any]]:
        return await asyncio.gather(*map(self._ask, asks))

    async def _ask(self, ask: Ask) -> dict[str, Any]:
        """One answer. Whatever is asked twice does the same as if it was asked once."""
        now = asyncio.get_running_loop().time
        from nats import errors

        until = now() + patience_seconds
        headers = {"Soma": ask.kind} if ask.kind else None
        while True:
            client = await self._connected()
            request = asyncio.ensure_future(
                client.request(ask.subject, ask.data, answer_seconds, headers=headers)
            )
            self._asked[request] = ask.subject.lower()
            try:
                answer: dict[str, Any] = json.loads((await request).data)
                if answer.get("error", {}).get("err_code") == _no_leader:
                    raise errors.NoRespondersError
            except asyncio.CancelledError:
                raise ShareDeniedError(
                    f"the NATS server lets nobody with these credentials write to {ask.subject};"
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
                del self._asked[request]

    async def _connected(self) -> Client:
        async with self._opening:
            if self._client is None or self._client.is_closed:
                self._client = await self._connect()
            return self._client

    async def _connect(self) -> Client:
        from nats import errors
        from nats.aio.client import Client

        client, context = Client(), _context(self.stream)
        self._faults.clear()
        if context and not {*self.servers} <= {*_servers(context.get("url", ""))}:
            raise ShareDeniedError(
                f"{_context_path(self.stream)} is not meant for {self.hosts}; if these servers are"
                f' yours, write into it "url": "nats://{self.hosts}"'
            )
        hosts = [f"[{h}]:{port}" if ":" in h else f"{h}:{port}" for h, port in self.servers]
        try:
            await client.connect(
                [f"nats://{host}" for host in hosts],
                name="soma-network", error_cb=self._complain, connect_timeout=3,
                disconnected_cb=self._tell, reconnected_cb=self._tell,
                reconnect_time_wait=0, max_reconnect_attempts=1,  # then the next ask connects
                **_credentials(context),
            )  # fmt: skip
        except (errors.Error, OSError) as error:
            fault = self._faults.pop() if self._faults else error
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

    async def _complain(self, error: Exception) -> None:
        """What the client notices; a refused question gets no other answer."""
        self._faults.append(error)
        said = str(error).lower()
        if "permissions violation" in said:
            for request, subject in self._asked.items():
                if f'"{subject}"' in said:
                    request.cancel()

    async def _follow(self, subjects: Set[str], hint: Callable[[], None]) -> None:
        client = await self._connected()

        async def heard(message: object = None) -> None:
            hint()

        self._changed = heard  # what was written while nobody was connected was not heard
        if client is not self._told_by:
            self._told_by, self._heard = client, {}
        for subject in self._heard.keys() - subjects:
            await self._heard.pop(subject).unsubscribe()
        for subject in subjects - self._heard.keys():
            self._heard[subject] = await client.subscribe(subject, cb=heard)

    async def _tell(self) -> None:
        if self._changed is not None:
            await self._changed()


@lru_cache(maxsize=64)
def connection(place: str) -> Connection:
    """The one connection of this process to a place; UsageError for what is none."""
    return Connection(place)


@lru_cache(maxsize=1)
def _loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="nats", daemon=True).start()
    return loop


def _servers(hosts: str) -> list[tuple[str, int]]:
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


def _context(stream: str) -> dict[str, str]:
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


def _credentials(context: dict[str, str]) -> dict[str, Any]:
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
            _sign(seed, "")  # a damaged one is found here, and not while connecting
            found["user_jwt_cb"] = jwt.encode
            found["signature_cb"] = lambda nonce: _sign(seed, nonce)
    except (OSError, ValueError) as error:
        raise ShareDeniedError(f"the credentials for NATS cannot be read ({error})") from error
    return found


def _sign(seed: str, nonce: str) -> bytes:
    """As the package `nkeys` does it: two bytes of prefix, the seed, two of checksum."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    raw = base64.b32decode(seed + "=" * (-len(seed) % 8))[2:34]
    return base64.b64encode(Ed25519PrivateKey.from_private_bytes(raw).sign(nonce.encode()))
