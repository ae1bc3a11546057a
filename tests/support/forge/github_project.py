"""The state of one repository on the imitation of GitHub, and the actions of people on it.

Objects are stored in the form of the REST API, or of GraphQL if the adapter reads them only there.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime

from peer.coding.forge.clients.records import CheckState, ForgeLocation, ReviewVerdict
from tests.support.forge.fake import BOT, MAINTAINER, STRANGER
from tests.support.forge.github_description import Json

_CONCLUSIONS = {"pending": None, "passed": "SUCCESS", "failed": "FAILURE", "not_run": "SKIPPED"}


def build_user(name: str) -> Json | None:
    """Return an account as REST shows it. The empty name is a deleted account."""
    return {"login": name, "type": "Bot" if name.endswith("[bot]") else "User"} if name else None


def build_actor(name: str) -> Json | None:
    """Return an account as GraphQL shows it."""
    user = build_user(name)
    return user and {"login": name.removesuffix("[bot]"), "__typename": user["type"]}


class GitHubProject:
    """A repository, with the same actions of people as `FakeForge`.

    Attributes:
        step_s: The time that each action takes. With 0, all happen in the same second.
        issues: The issues, which on GitHub include the pull requests.
        branches: The commit of each branch. A fork's branch is `OWNER:BRANCH`.
    """

    def __init__(self, server_url: str) -> None:
        self.location = ForgeLocation("github", server_url, MAINTAINER, "project")
        self.step_s = 1
        self.settings: Json = {"default_branch": "main", "private": False, "visibility": "public"}
        self.permissions = {MAINTAINER: "admin", BOT: "write", STRANGER: "read"}
        self.branches = {"main": "0" * 40}
        self.issues: dict[int, Json] = {}
        self.edit_times: dict[int, str] = {}
        self.events: dict[int, list[Json]] = defaultdict(list)
        self.comments: dict[int, list[Json]] = defaultdict(list)
        self.pulls: dict[int, Json] = {}
        self.reviews: dict[int, list[Json]] = defaultdict(list)
        self.lines: dict[int, list[Json]] = defaultdict(list)
        self.resolved_ids: set[int] = set()
        self.checks: dict[str, list[Json]] = defaultdict(list)
        self.logs: dict[int, str] = {}
        self._now_s = 1_800_000_000
        # Each kind of object is numbered separately, so IDs collide.
        self._ids: dict[str, itertools.count[int]] = defaultdict(lambda: itertools.count(1))

    def touch(self, number: int | None = None) -> str:
        """Advance the clock, record it as an issue's last change, and return the time."""
        self._now_s += self.step_s
        time = datetime.fromtimestamp(self._now_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        if number is not None:
            self.issues[number]["updated_at"] = time
        return time

    def open_issue(self, title: str, body: str = "", *, by: str = MAINTAINER) -> int:
        number = next(self._ids["issue"])
        self.issues[number] = {
            "number": number,
            "html_url": f"{self.location.url}/issues/{number}",
            "title": title,
            "body": body or None,
            "user": build_user(by),
            "labels": [],
            "state": "open",
            "updated_at": self.touch(),
        }
        return number

    def edit_issue(self, number: int, body: str) -> None:
        self.issues[number]["body"] = body
        self.edit_times[number] = self.touch(number)

    def add_label(self, number: int, label: str, *, by: str = MAINTAINER) -> None:
        self.issues[number]["labels"].append({"name": label})
        self._add_event(number, "LabeledEvent", label={"name": label}, actor=build_actor(by))

    def remove_label(self, number: int, label: str) -> None:
        self.issues[number]["labels"].remove({"name": label})
        self._add_event(number, "UnlabeledEvent")

    def close(self, number: int) -> None:
        self.issues[number]["state"] = "closed"
        if number in self.pulls:
            self.pulls[number]["state"] = "closed"
        self._add_event(number, "ClosedEvent")

    def comment(self, number: int, body: str, *, by: str = MAINTAINER) -> None:
        self.comments[number].append(self._build_comment("comment", number, body, by))

    def open_pull_request(self, title: str, body: str, base: str, head: str, *, by: str) -> int:
        number = self.open_issue(title, body, by=by)
        self.issues[number]["pull_request"] = {}
        owner, _, branch = head.rpartition(":")
        owner = owner or self.location.owner
        self.pulls[number] = {
            "number": number,
            "html_url": f"{self.location.url}/pull/{number}",
            "state": "open",
            "user": build_user(by),
            "base": {"ref": base, "sha": self.branches[base]},
            "head": {
                "label": f"{owner}:{branch}",
                "ref": branch,
                "sha": self.branches[head],
                "user": build_user(owner),
            },
            "mergeable": None,
            "merged_at": None,
            "merge_commit_sha": "f" * 40,
        }
        return number

    def review(
        self,
        number: int,
        body: str = "",
        *,
        verdict: ReviewVerdict = "",
        lines: Sequence[tuple[str, int, str]] = (),
        by: str = MAINTAINER,
        is_draft: bool = False,
    ) -> None:
        """Write a review. Each of `lines` is a path, a line number and a comment."""
        review: Json = {"id": next(self._ids["review"]), "body": body, "user": build_user(by)}
        for path, line, text in lines:
            place = {"path": path, "line": line, "original_line": line}
            comment = self._build_comment("line", number, text, by)
            self.lines[number].append(comment | place | {"pull_request_review_id": review["id"]})
        review |= {"state": "PENDING", "html_url": self.pulls[number]["html_url"]}
        if not is_draft:
            review |= {"state": verdict.upper() or "COMMENTED", "submitted_at": self.touch(number)}
        self.reviews[number].append(review)

    def set_check(
        self, commit: str, name: str, state: CheckState, summary: str = "", log: str = ""
    ) -> None:
        """Add a check run of an app other than GitHub Actions."""
        run_id = next(self._ids["run"])
        self.logs[run_id] = log
        self.checks[commit].append(
            {
                "__typename": "CheckRun",
                "databaseId": run_id,
                "name": name,
                "status": "IN_PROGRESS" if state == "pending" else "COMPLETED",
                "conclusion": _CONCLUSIONS[state],
                "summary": summary or None,
                "url": f"{self.location.url}/runs/{run_id}",
                "steps": {"totalCount": 0},
                "checkSuite": {"workflowRun": None},
            }
        )

    def run_job(
        self,
        commit: str,
        state: CheckState,
        *,
        workflow: str = "CI",
        event: str = "push",
        steps: int = 3,
        log: str = "",
    ) -> None:
        """Add a GitHub Actions job named `test`."""
        self.set_check(commit, "test", state, log=log)
        self.checks[commit][-1] |= {
            "steps": {"totalCount": steps},
            "checkSuite": {"workflowRun": {"event": event, "workflow": {"name": workflow}}},
        }

    def set_status(self, commit: str, context: str, state: str) -> None:
        status = {"__typename": "StatusContext", "id": context, "createdAt": self.touch()}
        others = [check for check in self.checks[commit] if check.get("context") != context]
        self.checks[commit] = [*others, status | {"context": context, "state": state}]

    def commit_file(self, branch: str, path: str, content: str) -> str:
        """Create or advance a branch, and return its new commit."""
        commit = self.branches[branch] = f"{next(self._ids['commit']):040x}"
        labels = (branch, f"{self.location.owner}:{branch}")
        for number, pull in self.pulls.items():
            if pull["state"] == "open" and pull["head"]["label"] in labels:
                pull["head"]["sha"] = commit
                self.touch(number)
        return commit

    def squash(self, number: int) -> None:
        self.close(number)
        commit = self.commit_file(self.pulls[number]["base"]["ref"], "", "")
        self.pulls[number] |= {"merged_at": self.touch(number), "merge_commit_sha": commit}

    def _add_event(self, number: int, kind: str, **fields: object) -> None:
        event = {"__typename": kind, "id": f"E_{next(self._ids['event'])}", **fields}
        self.events[number].append(event | {"createdAt": self.touch(number)})

    def _build_comment(self, kind: str, number: int, body: str, author: str) -> Json:
        return {
            "id": next(self._ids[kind]),
            "html_url": self.issues[number]["html_url"],
            "body": body,
            "user": build_user(author),
            **dict.fromkeys(("created_at", "updated_at"), self.touch(number)),
        }
