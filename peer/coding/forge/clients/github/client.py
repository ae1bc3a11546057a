"""Send REST and GraphQL requests to GitHub, and read every page of the results.

The token goes only to URLs that are built here. A `Link` header only shows that another page
exists, and the redirect to a log is followed without the token.
"""

from __future__ import annotations

import json
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any
from urllib.parse import urlencode, urlsplit

from peer.coding.forge.clients import rest
from peer.coding.forge.clients.errors import (
    BadTokenError,
    ForgeError,
    NotFoundError,
    OutageError,
    RateLimitError,
    RefusedError,
)
from peer.coding.forge.clients.records import ForgeLocation
from peer.home.clock import SystemClock
from peer.home.http import HttpResponse
from peer.home.text import one_line

Json = dict[str, Any]

PAGE_SIZE = 100
_API_VERSION = "2022-11-28"
_MIN_WAIT_S = 60
_MAX_WAIT_S = 3_600
# GitHub uses 403 and 422 for unrelated failures, and only the message tells them apart.
_RATE_LIMIT_PHRASES = ("rate limit", "abuse detection", "submitted too quickly")
_BAD_TOKEN_PHRASES = ("not accessible by", "access token", "saml")


def build_api_urls(server_url: str) -> tuple[str, str]:
    """Return the root of the REST API and the GraphQL endpoint for a web site's URL."""
    host = urlsplit(server_url).hostname or ""
    if host == "github.com" or host.endswith(".ghe.com"):
        return f"https://api.{host}", f"https://api.{host}/graphql"
    return f"{server_url}/api/v3", f"{server_url}/api/graphql"


class GitHubClient:
    """The APIs of one server. Paths start at the REST API's root; failures raise `ForgeError`."""

    def __init__(self, location: ForgeLocation, token: str) -> None:
        self._location = location
        self._rest_url, self._graphql_url = build_api_urls(location.server_url)
        self._headers = {
            "Accept": "application/vnd.github+json",
            "Authorization": f"Bearer {token}",
            "X-GitHub-Api-Version": _API_VERSION,
        }

    def send(self, method: str, path: str, payload: Json | None = None) -> HttpResponse:
        """Send a request and return any response."""
        return rest.send(method, self._rest_url + path, self._headers, payload)

    def decode(self, response: HttpResponse) -> Any:
        """Return the body of a successful response, or raise the error for its status."""
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise self._classify_failure(response)
        return json.loads(response.text)

    def call(self, method: str, path: str, payload: Json | None = None) -> Any:
        """Send a request and return the decoded body."""
        return self.decode(self.send(method, path, payload))

    def list_all(self, path: str, **filters: str) -> list[Json]:
        """Return the items on every page of a list."""
        items: list[Json] = []
        for page in range(1, rest.MAX_PAGES + 1):
            query = urlencode({**filters, "per_page": PAGE_SIZE, "page": page})
            response = self.send("GET", f"{path}?{query}")
            page_items = self.decode(response)
            if not isinstance(page_items, list):
                raise TypeError("the response is not a list")
            items += page_items
            if 'rel="next"' not in response.header("Link"):
                return items
        raise self._build_too_long()

    def query(self, query: str, **variables: object) -> Any:
        """Run a query from `queries` and return its `subject`. Partial data is a failure."""
        variables |= {"owner": self._location.owner, "name": self._location.name}
        payload = {"query": query, "variables": variables}
        response = rest.send("POST", self._graphql_url, self._headers, payload)
        body = self.decode(response)
        if body.get("errors"):
            raise self._classify_query_failure(response, body["errors"][0])
        return body["data"]["repository"]["subject"]

    def query_all(self, query: str, *path: str, **variables: object) -> tuple[Any, list[Json]]:
        """Run a query for every page of the connection at `path` below its `subject`.

        Returns:
            The subject in the last response, and the nodes. A null on the path means no nodes.
        """
        nodes: list[Json] = []
        cursor = None
        for _ in range(rest.MAX_PAGES):
            subject = connection = self.query(query, cursor=cursor, **variables)
            for field in path:
                if connection is not None:
                    connection = connection[field]
            if connection is None:
                return subject, []
            nodes += connection["nodes"]
            if not connection["pageInfo"]["hasNextPage"]:
                return subject, nodes
            cursor = connection["pageInfo"]["endCursor"]
        raise self._build_too_long()

    def download(self, path: str) -> str:
        """Return the text to which a path redirects, or "" if it cannot be downloaded.

        The text is on another host, which a firewall may block for good, and can be too large.
        Only a rate limit or an outage of the API itself is therefore worth a retry, and raises.
        """
        response = self.send("GET", path)
        if response.status != HTTPStatus.FOUND:
            error = self._classify_failure(response)
            if isinstance(error, RateLimitError | OutageError):
                raise error
            return ""
        url = response.header("Location")
        if urlsplit(url).scheme not in ("https", urlsplit(self._rest_url).scheme):
            return ""
        try:
            response = rest.send("GET", url, {})
        except OutageError:
            return ""
        return response.text if response.status == HTTPStatus.OK else ""

    def _classify_failure(self, response: HttpResponse) -> ForgeError:
        status, message = response.status, _read_explanation(response)
        is_forbidden = status == HTTPStatus.FORBIDDEN
        is_refused = is_forbidden or status == HTTPStatus.UNPROCESSABLE_ENTITY
        if (
            status == HTTPStatus.TOO_MANY_REQUESTS
            or (is_forbidden and (response.header("Retry-After") or _is_exhausted(response)))
            or (is_refused and any(phrase in message.lower() for phrase in _RATE_LIMIT_PHRASES))
        ):
            return self._build_rate_limit(response)
        if is_forbidden and any(phrase in message.lower() for phrase in _BAD_TOKEN_PHRASES):
            return self._build_bad_token(message)
        if status == HTTPStatus.UNPROCESSABLE_ENTITY:
            return RefusedError(f"{self._location.server_url} refused the call ({message})")
        return rest.classify_failure(self._location, response)

    def _classify_query_failure(self, response: HttpResponse, error: Json) -> ForgeError:
        """Classify a GraphQL error, which arrives with status 200."""
        kind, message = error.get("type"), one_line(response.redact(error["message"]), 300)
        if kind in ("RATE_LIMIT", "RATE_LIMITED") or "rate limit" in message.lower():
            return self._build_rate_limit(response)
        if kind in ("FORBIDDEN", "INSUFFICIENT_SCOPES"):
            return self._build_bad_token(message)
        if kind == "NOT_FOUND":
            return NotFoundError(
                f"{self._location.url} or an item in it was not found ({message})",
                "check the address, and that the token's account has access",
            )
        return OutageError(f"{self._location.server_url} could not answer a query ({message})")

    def _build_rate_limit(self, response: HttpResponse) -> RateLimitError:
        now_ms = SystemClock().wall_ms()
        wait_s = min(max(_read_wait_s(response, now_ms), _MIN_WAIT_S), _MAX_WAIT_S)
        return RateLimitError(
            f"the rate limit of {self._location.server_url} is exhausted", now_ms + wait_s * 1_000
        )

    def _build_bad_token(self, message: str) -> BadTokenError:
        return BadTokenError(
            f"the token lacks a permission for {self._location.url} ({message})",
            f"store one with the `repo` scope with `peer forge login {self._location.url}`",
        )

    def _build_too_long(self) -> RefusedError:
        return RefusedError(f"a list in {self._location.url} has more than {rest.MAX_PAGES} pages")


def _is_exhausted(response: HttpResponse) -> bool:
    return response.header("X-RateLimit-Remaining") == "0"


def _read_wait_s(response: HttpResponse, now_ms: int) -> int:
    """Return the delay that a rate limit's headers ask for, or 0 if they name none."""
    retry_after, reset = response.header("Retry-After"), response.header("X-RateLimit-Reset")
    if retry_after.isdecimal():
        return int(retry_after)
    if not (_is_exhausted(response) and reset.isdecimal()):
        return 0
    try:
        # The reset time is on the server's clock, which may differ from this machine's.
        return int(reset) - int(parsedate_to_datetime(response.header("Date")).timestamp())
    except ValueError:
        return int(reset) - now_ms // 1_000


def _read_explanation(response: HttpResponse) -> str:
    """Return an error's message and details, since a message can be just "Validation Failed"."""
    try:
        details = [
            error if isinstance(error, str) else error.get("message") or _name_field(error)
            for error in json.loads(response.text)["errors"]
        ]
    except ValueError, LookupError, TypeError, AttributeError:
        details = []
    return one_line(response.redact(": ".join([rest.read_message(response), *details])), 300)


def _name_field(error: Json) -> str:
    return f"{error['field']} {error['code']}"
