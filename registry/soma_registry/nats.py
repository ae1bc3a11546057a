"""The `Share` backend for NATS JetStream, which stores each file as a subject's latest record.

In the stream `lab`, `peers/ada/card.json` is the subject `lab.peers.ada.card%2Ejson`. A record
without a `Soma` header is a file. That header marks a `folder`, a large file in `parts`, or, with
any other value, a special file. Parts are stored below their file under their hashes. The record
that lists them is written last, so a reader sees one complete version. A writer uses the largest
of `PART_SIZES_BYTES` that the server and the stream accept. These are powers of two, so a reader
can tell which one it was from the file's size and the number of parts.

`soma_registry.interface` notes where this backend deviates from a rule.
"""

from __future__ import annotations

import base64
import binascii
import json
import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from itertools import accumulate, chain, takewhile
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from soma_protocol.errors import (
    ShareError,
    ShareFullError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry.interface import (
    Entry,
    Rank,
    check_entry_name,
    check_folder,
    check_path,
    content_digest,
    is_listed,
    make_missing_error,
    make_oversized_error,
    make_special_file_error,
    select_names,
    split_path,
)
from soma_registry.nats_connection import NatsRequest, get_connection, parse_kind

MAX_INLINE_BYTES = 65_536  # Larger files are split into parts.
PART_SIZES_BYTES = (524_288, 262_144, 131_072, 65_536, 32_768)  # Servers accept 1 MiB by default.
# This holds the smallest part, and the list of such parts for an attachment of 64 MiB.
MIN_RECORD_LIMIT_BYTES = 33 * 1024
MAX_CONCURRENT_READS = 64
_MAX_TRACKED_FOLDERS = 20_000
_MAX_READ_ATTEMPTS = 5
_SIZE_HEADER = struct.Struct(">Q")  # The total size, at the start of a list of parts.
_PART_HASH_BYTES = 16

_NO_MESSAGE_CODE = 10037
_MESSAGE_TOO_LARGE_CODE = 10054
_NO_STREAM_CODE = 10059
_TOO_FEW_SERVERS_CODES = (10005, 10074)  # Too few servers for three replicas.
# A resource, storage, byte or message limit was exceeded.
_STREAM_FULL_CODES = (10023, 10047, 10077, 10122)


class _Node(NamedTuple):
    """The record at a path. `size` is None if it is not a file."""

    kind: str
    data: bytes
    size: int | None
    parts: tuple[str, ...] = ()
    part_bytes: int = 0


@contextmanager
def _rejecting_malformed_responses() -> Iterator[None]:
    """Report a malformed response, which any subscriber can send in place of the server."""
    try:
        yield
    except (AttributeError, KeyError, TypeError, binascii.Error) as error:
        raise ShareUnavailableError(
            "received a malformed NATS response",
            "ask the server's administrator whether another program answers these calls",
        ) from error


class NatsShare:
    """A shared folder that is stored on a NATS server, in an existing JetStream stream."""

    reads_in_bulk = True  # Splitting a call of `read_many` would multiply its requests.

    def __init__(self, url: str) -> None:
        """Open the stream at `url`."""
        self.on_progress: Callable[[], object] = lambda: None
        self._connection = get_connection(url)
        self.stream = self._connection.stream

    @classmethod
    def create(cls, url: str) -> NatsShare:
        """Create the JetStream stream that stores the shared folder if it is missing, and open it.

        A new stream has three replicas if possible.
        """
        share = cls(url)
        config = {
            "name": share.stream,
            "subjects": [f"{share.stream}.>"],
            "storage": "file",
            "retention": "limits",
            "max_msgs_per_subject": 1,
            "discard": "new",
        }
        # An existing stream keeps its administrator's configuration.
        if _error_code(share._call_stream_api("INFO", {})) == _NO_STREAM_CODE:
            response = share._call_stream_api("CREATE", {**config, "num_replicas": 3})
            if _error_code(response) in _TOO_FEW_SERVERS_CODES:
                response = share._call_stream_api("CREATE", config)
            _check_response(response)
        return share

    def info(self) -> dict[str, Any]:
        """Return JetStream's information on the stream, with two more fields.

        `servers` has (host, port) pairs. `small_limits` has the size limits that are too small for
        some files, in bytes by the name of their setting.
        """
        limits = self._fetch_record_limits().items()
        return _check_response(self._call_stream_api("INFO", {})) | {
            "servers": self._connection.servers,
            "small_limits": {name: size for name, size in limits if size < MIN_RECORD_LIMIT_BYTES},
        }

    def read(self, path: str, bytes_max: int) -> bytes:
        """Read a whole file; see `Share.read`."""
        return self._read_content(path, self._fetch_node(path), bytes_max)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """Read a byte range of a file; see `Share.read_range`."""
        return self._read_node_range(path, self._fetch_node(path), offset, bytes_max)

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """Read several files concurrently, with None for unchanged ones; see `Share.read_many`."""
        digests = [None] * len(paths) if known is None else known
        requests = list(zip(paths, digests, strict=True))
        results: list[bytes | ShareError | None] = []
        try:
            nodes = self._fetch_many(paths)
            errors = self._classify_missing([path for path in paths if nodes[path] is None])
        except ShareError as error:
            return [error] * len(paths)
        for path, known_digest in requests:
            if (node := nodes[path]) is None:
                results.append(errors[path])
                continue
            try:
                data = self._read_content(path, node, bytes_max)
            except ShareError as error:
                results.append(error)
            else:
                results.append(
                    data if known_digest is None or known_digest != content_digest(data) else None
                )
        return results

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """List a folder's names with their file sizes; see `Share.list_entries`."""
        names = self.list_names(folder, names_max, rank)
        parent = self._folder_subject(folder)
        nodes = self._fetch_nodes(build_subject(parent, [name]) for name in names)
        return [Entry(name, node.size) for name, node in zip(names, nodes, strict=True) if node]

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List the names in a folder; see `Share.list_names`."""
        return select_names(self._list_tokens(folder), names_max, rank, is_listed)

    def write(self, path: str, data: bytes) -> None:
        """Create or replace a file atomically; see `Share.write`."""
        self.write_chunks(path, [data])

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """Write a file atomically, as several records if it is large; see `Share.write_chunks`."""
        subject = self._file_subject(path)
        old_parts = self._fetch_replaced_parts(path)
        part_bytes, parts = self._split_file(parts)
        size = 0
        written = list[str]()
        inline_data = b""
        try:
            for part in parts:
                is_whole_file = not written and len(part) < part_bytes
                if is_whole_file and len(part) <= MAX_INLINE_BYTES:
                    inline_data = part
                    break
                written.append(sha256(part).hexdigest()[: 2 * _PART_HASH_BYTES])
                self._publish(f"{subject}.{written[-1]}", part)
                size += len(part)
            record = (
                _SIZE_HEADER.pack(size) + bytes.fromhex("".join(written))
                if written
                else inline_data
            )
            self._publish(subject, record, "parts" if written else "")
        except BaseException:  # Remove the uploaded parts after an interrupt too.
            with suppress(ShareError):  # A failed cleanup must not mask the original error.
                # The write may have succeeded with only its response lost.
                needed = self._fetch_replaced_parts(path) if written else ()
                self._purge(f"{subject}.{part_hash}" for part_hash in {*written} - {*needed})
            raise
        self._purge(f"{subject}.{part_hash}" for part_hash in {*old_parts} - {*written})

    def remove(self, path: str) -> None:
        """Remove a file or whole folder; see `Share.remove`."""
        subject = self._file_subject(path)
        node = self._fetch_node(path)
        self._purge([f"{subject}.>", subject] if node.kind else [subject])

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """Remove several entries of a folder and count them; see `Share.remove_many`."""
        parent = self._folder_subject(folder)
        for name in names:
            check_entry_name(name)
        tokens = self._list_tokens(folder)
        subjects = [f"{parent}.{tokens[name]}" for name in dict.fromkeys(names) if name in tokens]
        self._purge(subject + suffix for subject in subjects for suffix in (".>", ""))
        return len(subjects)

    def make_folder(self, path: str, shared: bool = False) -> None:
        """Create a folder and its missing parents; see `Share.make_folder`."""
        names = check_path(path)
        folders = ["/".join(names[: depth + 1]) for depth in range(len(names))]
        for folder, node in zip(
            folders, list(self._fetch_nodes(map(self._file_subject, folders))), strict=True
        ):
            if node is None:
                self._publish(self._file_subject(folder), b"", "folder")
            elif node.kind != "folder":
                raise make_special_file_error(path, "not a folder")

    def _split_file(self, chunks: Iterable[bytes]) -> tuple[int, Iterator[bytes]]:
        """Return the largest part size that the servers accept, and a file's parts of that size."""
        part_bytes = min(PART_SIZES_BYTES)
        chunks = _rechunk_parts(chunks, part_bytes)
        first = next(chunks, b"")
        if len(first) == part_bytes:  # Smaller files save the request for the limits.
            limit = min(self._fetch_record_limits().values())
            part_bytes = next((size for size in PART_SIZES_BYTES if size <= limit), part_bytes)
        return part_bytes, _rechunk_parts(chain([first], chunks), part_bytes)

    @_rejecting_malformed_responses()
    def _fetch_record_limits(self) -> dict[str, int]:
        """Return the connected server's and the stream's size limits in bytes, by setting."""
        config = _check_response(self._call_stream_api("INFO", {}))["config"]
        limits = {"max_payload": self._connection.get_max_payload_bytes()}
        if config.get("max_msg_size", 0) > 0:
            limits["max_msg_size"] = config["max_msg_size"]
        return limits

    def _file_subject(self, path: str) -> str:
        return build_subject(self.stream, split_path(path))

    def _folder_subject(self, path: str) -> str:
        return build_subject(self.stream, check_folder(path))

    def _fetch_node(self, path: str) -> _Node:
        [node] = self._fetch_nodes([self._file_subject(path)])
        return node or self._raise_missing(path)

    def _fetch_many(self, paths: Iterable[str]) -> dict[str, _Node | None]:
        """Return the record at each path."""
        distinct = list(dict.fromkeys(paths))
        return dict(
            zip(distinct, self._fetch_nodes(map(self._file_subject, distinct)), strict=True)
        )

    def _classify_missing(self, paths: Sequence[str]) -> dict[str, ShareError]:
        """Return MissingError for each path, or SpecialFileError if a parent is not a folder."""
        parents = {path: list(accumulate(split_path(path)[:-1], "{}/{}".format)) for path in paths}
        nodes = self._fetch_many(chain.from_iterable(parents.values()))
        errors: dict[str, ShareError] = {}
        for path in paths:
            existing = takewhile(bool, map(nodes.get, parents[path]))
            if any(node and node.kind != "folder" for node in existing):
                errors[path] = make_special_file_error(path, "not a folder")
            else:
                errors[path] = make_missing_error(path)
        return errors

    def _raise_missing(self, path: str) -> _Node:
        """Raise MissingError for a path, or SpecialFileError if a parent is not a folder."""
        raise self._classify_missing([path])[path]

    def _fetch_replaced_parts(self, path: str) -> tuple[str, ...]:
        """Check that a path can be written, and return the parts of the file that it holds now."""
        folder = path.rpartition("/")[0]
        nodes = list(self._fetch_nodes([self._file_subject(path), self._folder_subject(folder)]))
        if folder and (nodes[1] is None or nodes[1].kind != "folder"):
            self._raise_missing(path)
        if nodes[0] is not None and nodes[0].kind == "folder":
            raise make_special_file_error(path, "is a folder")
        return nodes[0].parts if nodes[0] else ()

    def _read_content(self, path: str, node: _Node, bytes_max: int) -> bytes:
        if node.size is not None and node.size > bytes_max:
            raise make_oversized_error(path, bytes_max)
        return self._read_node_range(path, node, 0, bytes_max)

    def _read_node_range(self, path: str, node: _Node, offset: int, bytes_max: int) -> bytes:
        for _ in range(_MAX_READ_ATTEMPTS):
            if node.size is None:
                raise make_special_file_error(path, "not a regular file")
            if not node.parts:
                return node.data[offset : offset + bytes_max]
            first = offset // node.part_bytes
            last = -(-min(offset + bytes_max, node.size) // node.part_bytes)
            subject = self._file_subject(path)
            contents = []
            for part in self._fetch_nodes(f"{subject}.{name}" for name in node.parts[first:last]):
                if part is None or len(part.data) > node.part_bytes:
                    break
                contents.append(part.data)
            else:
                return b"".join(contents)[offset - first * node.part_bytes :][:bytes_max]
            node = self._fetch_node(path)  # The file was replaced in the meantime.
        raise SpecialFileError(
            "parts of the file are missing or damaged",
            "ask the file's owner to write it again",
            path=path,
        )

    def _fetch_nodes(self, subjects: Iterable[str]) -> Iterator[_Node | None]:
        """Yield the record at each subject in order, fetching them in bounded batches."""
        remaining = list(subjects)
        while remaining:
            batch = remaining[:MAX_CONCURRENT_READS]
            remaining = remaining[MAX_CONCURRENT_READS:]
            api_subject = f"$JS.API.STREAM.MSG.GET.{self.stream}"
            requests = [
                NatsRequest(api_subject, json.dumps({"last_by_subj": subject}).encode())
                for subject in batch
            ]
            responses = self._connection.request_all(requests)
            self.on_progress()
            with _rejecting_malformed_responses():
                yield from map(_parse_node, responses)

    @_rejecting_malformed_responses()
    def _list_tokens(self, folder: str) -> dict[str, str]:
        """Return the subject token of each name in a folder."""
        parent = self._folder_subject(folder)
        if folder and self._fetch_node(folder).kind != "folder":
            raise make_special_file_error(folder, "not a folder")
        tokens_by_name = dict[str, str]()
        count = 0
        total = 1
        while count < total:
            query = {"subjects_filter": f"{parent}.*", "offset": count}
            info = _check_response(self._call_stream_api("INFO", query))
            subjects = info["state"].get("subjects") or {}
            tokens = [subject[len(parent) + 1 :] for subject in subjects]
            tokens_by_name.update(
                (_decode_token(token), token) for token in tokens if token not in ("*", ">")
            )
            count += len(tokens)
            total = info.get("total", 0) if tokens else 0
        return tokens_by_name

    def _publish(self, subject: str, data: bytes, kind: str = "") -> None:
        _check_response(*self._connection.request_all([NatsRequest(subject, data, kind)]))

    def _purge(self, subjects: Iterable[str]) -> None:
        api_subject = f"$JS.API.STREAM.PURGE.{self.stream}"
        requests = [
            NatsRequest(api_subject, json.dumps({"filter": subject}).encode())
            for subject in subjects
        ]
        for response in self._connection.request_all(requests):
            _check_response(response)

    def _call_stream_api(self, operation: str, arguments: dict[str, Any]) -> dict[str, Any]:
        request = NatsRequest(
            f"$JS.API.STREAM.{operation}.{self.stream}", json.dumps(arguments).encode()
        )
        return self._connection.request_all([request])[0]


class StreamWatcher:
    """A subscription that calls a function when folders of a NATS stream are written to."""

    def __init__(self, url: str, on_change: Callable[[], None], tracked: str = "") -> None:
        """Create a watcher, which `watch_folders` starts.

        Args:
            url: The stream's URL.
            on_change: Called from another thread after a write to a watched folder.
            tracked: Further folders, with `*` for any name. Writes to them are only recorded, for
                `take_written_folders`.
        """
        self._connection = get_connection(url)
        self._on_change = on_change
        self._tracked = {self._build_filter(tracked)} if tracked else set()
        self._watched: set[str] = set()
        self._lock = threading.Lock()
        self._written: set[str] | None = None
        self._is_subscribed = False

    def watch_folders(self, folders: Iterable[str]) -> str | None:
        """Watch exactly these folders; return None on success, or why polling is needed instead."""
        self._watched = set(map(self._build_filter, folders))
        self._is_subscribed = True
        try:
            self._connection.set_subscriptions(self._watched | self._tracked, self._record_write)
        except ShareError as error:
            self._forget_writes()
            return f"polling, because subscribing to the NATS servers failed ({error})"
        return None

    def take_written_folders(self) -> set[str] | None:
        """Return the tracked folders with writes since the last call, or None if unknown."""
        with self._lock:
            written = self._written
            self._written = set() if self._is_subscribed else None
        return written

    def close(self) -> None:
        """Stop watching all folders."""
        with suppress(ShareError):
            self._connection.set_subscriptions(set(), lambda subject: None)

    def _build_filter(self, folder: str) -> str:
        return build_subject(self._connection.stream, [*folder.split("/"), "*"]).replace("%2A", "*")

    def _forget_writes(self) -> None:
        with self._lock:
            self._is_subscribed = False
            self._written = None

    def _record_write(self, subject: str | None) -> None:
        if subject is None:
            self._forget_writes()
        if subject is None or f"{subject.rpartition('.')[0]}.*" in self._watched:
            self._on_change()
            return
        with self._lock:
            if self._written is not None and len(self._written) < _MAX_TRACKED_FOLDERS:
                self._written.add("/".join(map(unquote, subject.split(".")[1:-1])))
            else:
                self._written = None


def build_subject(stream: str, names: Iterable[str]) -> str:
    """Return the NATS subject for a path's names, escaping characters that NATS interprets."""
    return ".".join([stream, *(quote(name, safe="").replace(".", "%2E") for name in names)])


def _decode_token(token: str) -> str:
    """Return the name for a subject token, or an unsafe name if no file maps to that token."""
    name = unquote(token)
    with suppress(ValueError):
        check_entry_name(name)
        if build_subject("", [name]) == f".{token}":
            return name
    return "%" + quote(token, safe="")


def _error_code(response: dict[str, Any]) -> object:
    return response.get("error", {}).get("err_code")


def _parse_node(response: dict[str, Any]) -> _Node | None:
    if _error_code(response) == _NO_MESSAGE_CODE:
        return None
    message = _check_response(response)["message"]
    data = base64.b64decode((message.get("data") or "").encode("ascii", "replace"))
    headers = base64.b64decode((message.get("hdrs") or "").encode("ascii", "replace"))
    return _build_node(parse_kind(headers), data)


def _build_node(kind: str | None, data: bytes) -> _Node:
    if kind is None:
        return _Node("", data, len(data))
    if kind == "parts" and len(data) > _SIZE_HEADER.size:
        [size] = _SIZE_HEADER.unpack_from(data)
        parts = data[_SIZE_HEADER.size :].hex()
        names = [
            parts[offset : offset + 2 * _PART_HASH_BYTES]
            for offset in range(0, len(parts), 2 * _PART_HASH_BYTES)
        ]
        for part_bytes in PART_SIZES_BYTES:
            if len(names) == -(-size // part_bytes):
                return _Node(kind, data, size, tuple(names), part_bytes)
    return _Node(kind, data, None)


def _check_response(response: dict[str, Any]) -> dict[str, Any]:
    """Return a JetStream response, or raise the ShareError for the error that it reports."""
    error = response.get("error")
    if error is None:
        return response
    description = error.get("description", "")
    if _error_code(response) in _STREAM_FULL_CODES:
        raise ShareFullError(
            f"the NATS stream is full ({description})",
            "ask the server's administrator to free up space",
        )
    if _error_code(response) == _MESSAGE_TOO_LARGE_CODE:
        raise ShareFullError(
            "the NATS stream's max_msg_size is too small",
            "ask the server's administrator to raise it",
        )
    if _error_code(response) == _NO_STREAM_CODE:
        raise ShareUnavailableError(
            "the NATS stream does not exist", "check the stream name in the URL"
        )
    raise ShareUnavailableError(f"the NATS server reported an error: {description}")


def _rechunk_parts(parts: Iterable[bytes], part_bytes: int) -> Iterator[bytes]:
    """Regroup bytes into parts of `part_bytes`, of which only the last may be shorter."""
    buffer = bytearray()
    for part in parts:
        buffer += part
        while len(buffer) >= part_bytes:
            yield bytes(buffer[:part_bytes])
            del buffer[:part_bytes]
    if buffer:
        yield bytes(buffer)
