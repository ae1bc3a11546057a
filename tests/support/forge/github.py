"""A stateful imitation of GitHub on 127.0.0.1, at the paths of Enterprise Server.

GitHub's description routes and validates each REST request, and completes and validates each
successful response. Queries are executed on GitHub's GraphQL schema. The descriptions omit most
failures and all behaviour, so those parts are only as accurate as our reading of the manual.
"""

from __future__ import annotations

import hashlib
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit

import graphql

from peer.coding.forge.clients.github.adapter import GitHubForge
from tests.support.forge.fake import BOT, MAINTAINER, STRANGER
from tests.support.forge.github_description import (
    CLOUD,
    Json,
    load_graphql_schema,
    load_rest_description,
    validate_query,
)
from tests.support.forge.github_project import GitHubProject, build_actor

Response = tuple[int, Any, dict[str, str]]

TOKENS = {name: f"test-token-of-{name}" for name in (BOT, MAINTAINER, STRANGER)}
_MAX_PAGE_SIZE = 100
_MERGEABLE = {True: "MERGEABLE", False: "CONFLICTING", None: "UNKNOWN"}


class Request(NamedTuple):
    """A request that the server has answered."""

    method: str
    path: str
    authorization: str
    status: int


class _ApiError(Exception):
    def __init__(self, status: int = 404, message: str = "Not Found", **fields: Any) -> None:
        self.response: Response = (status, {"message": message, **fields}, {})


def _require(is_found: object) -> None:
    if not is_found:
        raise _ApiError


class _RestApi:
    """The REST operations as one account sees them, named after their IDs in the description."""

    def __init__(self, project: GitHubProject, account: str) -> None:
        self._project = project
        self._account = account
        self._can_push = project.permissions[account] in ("admin", "write")

    def users_get_authenticated(self) -> Json:
        return {"login": self._account, "type": "User", "user_view_type": "public"}

    def repos_get(self) -> Json:
        return self._project.settings | {"permissions": {"push": self._can_push}}

    def repos_get_collaborator_permission_level(self, username: str) -> Json:
        if not self._can_push:
            raise _ApiError(403, "Must have push access")
        _require(username.lower() in self._project.permissions)
        return {"permission": self._project.permissions[username.lower()]}

    def issues_list_for_repo(
        self, state: str = "open", labels: str = "", sort: str = "created", direction: str = "desc"
    ) -> list[Json]:
        assert sort == "created"
        wanted = set(filter(None, labels.lower().split(",")))
        return [
            issue
            for _, issue in sorted(self._project.issues.items(), reverse=direction == "desc")
            if state in ("all", issue["state"])
            and wanted <= {label["name"].lower() for label in issue["labels"]}
        ]

    def issues_get(self, issue_number: int) -> Json:
        _require(issue_number in self._project.issues)
        return self._project.issues[issue_number]

    def issues_list_comments(self, issue_number: int) -> list[Json]:
        _require(issue_number in self._project.issues)
        return self._project.comments[issue_number]

    def issues_create_comment(self, issue_number: int, body: str) -> Json:
        _require(issue_number in self._project.issues)
        self._project.comment(issue_number, body, by=self._account)
        return self._project.comments[issue_number][-1]

    def issues_update_comment(self, comment_id: int, body: str) -> Json:
        for number, comments in self._project.comments.items():
            for comment in comments:
                if comment["id"] == comment_id:
                    comment.update(body=body, updated_at=self._project.touch(number))
                    return comment
        raise _ApiError

    def pulls_list(self, head: str, state: str = "open") -> list[Json]:
        is_filtered = head.partition(":")[0] in self._project.permissions
        return [
            {name: value for name, value in pull.items() if name != "mergeable"}
            for pull in reversed(self._project.pulls.values())
            if state in ("all", pull["state"])
            and (not is_filtered or pull["head"]["label"] == head)
        ]

    def pulls_create(self, title: str, body: str, base: str, head: str) -> Json:
        project = self._project
        head = head.removeprefix(f"{project.location.owner}:")
        errors = [
            {"field": field, "code": "invalid"}
            for field, branch in (("base", base), ("head", head))
            if branch not in project.branches
        ]
        if self.pulls_list(head if ":" in head else f"{project.location.owner}:{head}"):
            errors.append({"code": "custom", "message": "A pull request already exists"})
        if errors:
            raise _ApiError(422, "Validation Failed", errors=errors)
        return project.pulls[project.open_pull_request(title, body, base, head, by=self._account)]

    def pulls_list_reviews(self, pull_number: int) -> list[Json]:
        _require(pull_number in self._project.pulls)
        return self._project.reviews[pull_number]

    def pulls_list_review_comments(self, pull_number: int) -> list[Json]:
        _require(pull_number in self._project.pulls)
        return self._project.lines[pull_number]

    def actions_download_job_logs_for_workflow_run(self, job_id: int) -> str:
        if not self._project.logs.get(job_id):
            raise _ApiError(410, "Gone")
        return f"{self._project.location.server_url}/storage/{job_id}"


class _GraphqlApi:
    """The resolvers of the GraphQL fields."""

    def __init__(self, project: GitHubProject, page_size: int) -> None:
        self._project = project
        self._page_size = page_size

    def repository(self, info: object, owner: str, name: str, **defaults: object) -> Json:
        _require(f"{owner}/{name}" == self._project.location.full_name)
        return {"issue": self._issue, "pullRequest": self._pull_request, "object": self._commit}

    def _issue(self, info: object, number: int) -> Json:
        _require(number in self._project.issues and number not in self._project.pulls)
        return {
            "lastEditedAt": self._project.edit_times.get(number),
            "timelineItems": self._connect(self._project.events[number]),
        }

    def _pull_request(self, info: object, number: int) -> Json:
        project = self._project
        _require(number in project.pulls)
        pull = project.pulls[number]
        base_commit = project.branches.get(pull["base"]["ref"])
        threads = [
            {
                "isResolved": line["id"] in project.resolved_ids,
                "comments": self._connect([{"fullDatabaseId": str(line["id"])}]),
            }
            for line in project.lines[number]
            if "in_reply_to_id" not in line
        ]
        return {
            "number": number,
            "url": pull["html_url"],
            "state": "MERGED" if pull["merged_at"] else pull["state"].upper(),
            "updatedAt": project.issues[number]["updated_at"],
            "author": build_actor(pull["user"]["login"]),
            "mergeable": _MERGEABLE[pull["mergeable"]],
            "baseRefName": pull["base"]["ref"],
            "baseRefOid": pull["base"]["sha"],
            "baseRef": base_commit and {"target": {"__typename": "Commit", "oid": base_commit}},
            "headRefName": pull["head"]["ref"],
            "headRefOid": pull["head"]["sha"],
            "comments": self._connect(project.comments[number]),
            "reviews": self._connect(project.reviews[number]),
            "reviewThreads": self._connect(threads),
        }

    def _commit(self, info: object, oid: str) -> Json:
        checks = self._project.checks[oid]
        rollup = {"contexts": self._connect(checks)} if checks else None
        return {"__typename": "Commit", "statusCheckRollup": rollup}

    def _connect(self, all_nodes: list[Json]) -> Callable[..., Json]:
        def resolve(info: object, first: int = 0, after: str | None = None, **filters: Any) -> Json:
            assert first <= _MAX_PAGE_SIZE
            nodes = all_nodes
            if states := filters.get("states"):
                nodes = [node for node in nodes if node["state"] in states]
            if kinds := [kind.replace("_", "") for kind in filters.get("itemTypes", [])]:
                nodes = [node for node in nodes if node["__typename"].upper() in kinds]
            start = int(after or 0)
            end = start + min(first, self._page_size)
            return {
                "totalCount": len(nodes),
                "nodes": nodes[start:end],
                "pageInfo": {"hasNextPage": end < len(nodes), "endCursor": str(end)},
            }

        return resolve


class GitHubServer(HTTPServer):
    """A server with one repository and three accounts.

    Attributes:
        page_size: The most items on a page, whatever a request asks for.
        overrides: The responses to the next requests. None lets a request through.
        violations: The departures from GitHub's description, which fail the test.
    """

    def __init__(self, description: str, page_size: int) -> None:
        self._description = load_rest_description(description)
        self._schema = load_graphql_schema()
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.project = GitHubProject(self.url)
        self.page_size = page_size
        self.requests: list[Request] = []
        self.overrides: list[Response | None] = []
        self.violations: list[Exception] = []

    def connect(self, account: str = BOT) -> GitHubForge:
        """Return an adapter with an account's token."""
        return GitHubForge(self.project.location, TOKENS[account])

    def respond(self, method: str, target: str, authorization: str, body: Any) -> Response:
        if self.overrides and (override := self.overrides.pop(0)):
            return override
        url = urlsplit(target)
        if url.path.startswith("/storage/"):
            return 200, self.project.logs[int(url.path.removeprefix("/storage/"))], {}
        _require(url.path.startswith(("/api/v3/", "/api/graphql")))
        accounts = {f"Bearer {token}": name for name, token in TOKENS.items()}
        if authorization not in accounts:
            raise _ApiError(401, "Bad credentials")
        if (method, url.path) == ("POST", "/api/graphql"):
            return 200, self._run_query(**body), {}
        operation, arguments = self._description.validate_request(
            method, url.path.removeprefix("/api/v3"), dict(parse_qsl(url.query)), body
        )
        status, result, headers = self._run_operation(accounts[authorization], operation, arguments)
        return status, self._description.complete_response(operation, status, result), headers

    def _run_operation(self, account: str, operation: Json, arguments: Json) -> Response:
        if "repo" in arguments:
            full_name = f"{arguments.pop('owner')}/{arguments.pop('repo')}"
            _require(full_name == self.project.location.full_name)
        page, size = arguments.pop("page", 1), min(arguments.pop("per_page", 30), self.page_size)
        name = operation["operationId"].replace("/", "_").replace("-", "_")
        result = getattr(_RestApi(self.project, account), name)(**arguments)
        if isinstance(result, str):
            return 302, None, {"Location": result}
        if isinstance(result, list):
            # The link is a trap, because the adapter must build every URL itself.
            link = {"Link": f'<{self.url}/trap>; rel="next"'} if page * size < len(result) else {}
            return 200, result[(page - 1) * size : page * size], link
        return 201 if "create" in name else 200, result, {}

    def _run_query(self, query: str, variables: Json) -> Json:
        root = _GraphqlApi(self.project, self.page_size)
        result = graphql.execute_sync(
            self._schema, validate_query(query), root, variable_values=variables
        )
        if not result.errors:
            return {"data": result.data}
        assert all(isinstance(error.original_error, _ApiError) for error in result.errors), result
        return {"data": result.data, "errors": [{"type": "NOT_FOUND", "message": "Not resolved"}]}


class _Handler(BaseHTTPRequestHandler):
    server: GitHubServer

    def do_GET(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
        authorization = self.headers.get("Authorization", "")
        try:
            response = self.server.respond(self.command, self.path, authorization, body)
        except _ApiError as error:
            response = error.response
        except (AssertionError, AttributeError, LookupError, TypeError) as error:
            self.server.violations.append(error)
            response = 500, {"message": repr(error)}, {}
        status, result, headers = response
        data = (result if isinstance(result, str) else json.dumps(result)).encode()
        etag = f'W/"{hashlib.sha256(data).hexdigest()}"'
        if (self.command, status, etag) == ("GET", 200, self.headers["If-None-Match"]):
            status, data, headers = 304, b"", {}
        self.server.requests.append(Request(self.command, self.path, authorization, status))
        self.send_response_only(status)
        common = {"etag": etag, "x-github-request-id": "1", "x-github-enterprise-version": "3.17.0"}
        for name, value in (common | {"Content-Length": str(len(data))} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data)

    def do_POST(self) -> None:
        self.do_GET()

    def do_PATCH(self) -> None:
        self.do_GET()


@contextmanager
def run_github(description: str = CLOUD, page_size: int = _MAX_PAGE_SIZE) -> Iterator[GitHubServer]:
    """Serve the imitation, and fail if a request or a response departs from the description."""
    with GitHubServer(description, page_size) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
    assert not server.violations, server.violations
