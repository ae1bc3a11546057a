"""The contract suite's rig for a NATS stream on a real server."""

from __future__ import annotations

import itertools
import json
from base64 import b64decode
from typing import Any

from soma_registry.interface import Share
from soma_registry.nats import NatsShare, build_subject
from soma_registry.nats_connection import NatsRequest, get_connection
from tests.support.servers.nats_servers import get_shared_server

_stream_numbers = itertools.count()


class NatsRig:
    """A NATS share, attacked by a client that may publish to any subject."""

    def __init__(self) -> None:
        self._url = get_shared_server().share_url(f"contract-{next(_stream_numbers)}")
        self._stream = self._url.rpartition("/")[2]
        self.share: Share = NatsShare.create(self._url)
        self._config: dict[str, Any] = {}
        self._saved_records: list[NatsRequest] | None = None

    def put_special(self, path: str) -> None:
        self._request(NatsRequest(build_subject(self._stream, path.split("/")), b"?", "link"))

    def put_unlisted(self, folder: str) -> None:
        parents = folder.split("/") if folder else []
        for name in (".core.1f", "con.json", "a b", "ä", "new\nline", "dot.", "x" * 200):
            self._request(NatsRequest(build_subject(self._stream, [*parents, name]), b"?"))

    def set_gone(self, gone: bool) -> None:
        """Delete or restore the stream, saving its records while it is deleted."""
        if gone and self._saved_records is None:
            info = self._call_api("INFO", subjects_filter=">")
            self._config = info["config"]
            subjects = info["state"].get("subjects", {})
            self._saved_records = [
                NatsRequest(subject, b64decode(message.get("data", "")), _get_record_kind(message))
                for subject in subjects
                for message in [self._call_api("MSG.GET", last_by_subj=subject)["message"]]
            ]
            self._call_api("DELETE")
        elif not gone and self._saved_records is not None:
            self._call_api("CREATE", **self._config)
            self._request(*self._saved_records)
            self._saved_records = None

    def _call_api(self, operation: str, **arguments: object) -> dict[str, Any]:
        subject = f"$JS.API.STREAM.{operation}.{self._stream}"
        [answer] = self._request(NatsRequest(subject, json.dumps(arguments).encode()))
        return answer

    def _request(self, *requests: NatsRequest) -> list[dict[str, Any]]:
        answers = get_connection(self._url).request_all(requests)
        assert not any("error" in answer for answer in answers), answers
        return answers


def _get_record_kind(message: dict[str, str]) -> str:
    return b64decode(message.get("hdrs", "")).decode().partition("Soma: ")[2].strip()
