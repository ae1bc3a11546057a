"""Convert GitHub's REST objects and GraphQL nodes to the records that all forges share."""

from __future__ import annotations

from dataclasses import replace

from peer.coding.forge.clients.github.client import Json
from peer.coding.forge.clients.records import (
    Check,
    CheckState,
    Comment,
    Issue,
    LabelEvent,
    PullRequest,
    PullRequestState,
    ReviewVerdict,
)
from peer.coding.forge.clients.rest import parse_time_ms

JOB_PREFIX = "job-"  # Marks the ID of a GitHub Actions job, the only kind of check with a log.

_DELETED_ACCOUNT = "ghost"
_STATES: dict[str, PullRequestState] = {"OPEN": "open", "MERGED": "merged", "CLOSED": "closed"}
_VERDICTS: dict[str, ReviewVerdict] = {
    "APPROVED": "approved",
    "CHANGES_REQUESTED": "changes_requested",
}
_CHECK_STATES: dict[str, CheckState] = {
    "EXPECTED": "pending",
    "PENDING": "pending",
    "SUCCESS": "passed",
    "NEUTRAL": "passed",
    "ERROR": "failed",
    "FAILURE": "failed",
    "TIMED_OUT": "failed",
}
_CHECK_SEVERITY = ("not_run", "passed", "pending", "failed")


def parse_account(user: Json | None) -> str:
    """Return an account's name in lower case, or "" if it was deleted or is a placeholder."""
    if user is None:
        return ""
    name: str = user["login"].lower()
    kind = user.get("__typename") or user.get("type")
    if kind == "Bot":
        # GraphQL omits the suffix, so an app could otherwise pass for the person of the same name.
        return name.removesuffix("[bot]") + "[bot]"
    return "" if kind == "Mannequin" or name == _DELETED_ACCOUNT else name


def parse_issue(issue: Json) -> Issue:
    """Convert a REST issue."""
    return Issue(
        number=issue["number"],
        url=issue["html_url"],
        title=issue["title"],
        body=issue.get("body") or "",
        author=parse_account(issue["user"]),
        labels=tuple(
            label if isinstance(label, str) else label["name"] for label in issue["labels"]
        ),
        is_open=issue["state"] == "open",
        updated_ms=parse_time_ms(issue["updated_at"]),
    )


def parse_label_event(events: list[Json], label: str) -> LabelEvent | None:
    """Return a label's latest addition, given the nodes of `queries.LABEL_EVENTS`."""
    for event in reversed(events):
        if event["label"]["name"].casefold() == label.casefold():
            actor, created_ms = parse_account(event["actor"]), parse_time_ms(event["createdAt"])
            return LabelEvent(id=event["id"], actor=actor, created_ms=created_ms)
    return None


def parse_pull_request(pull: Json) -> PullRequest:
    """Convert a REST pull request."""
    is_merged = pull["merged_at"] is not None
    return PullRequest(
        number=pull["number"],
        url=pull["html_url"],
        state="merged" if is_merged else _STATES[pull["state"].upper()],
        author=parse_account(pull["user"]),
        base_branch=pull["base"]["ref"],
        base_commit=pull["base"]["sha"],
        head_branch=pull["head"]["ref"],
        head_commit=pull["head"]["sha"],
    )


def parse_pull_request_node(node: Json) -> PullRequest:
    """Convert the result of `queries.PULL_REQUEST`."""
    comments, reviews = node["comments"]["totalCount"], node["reviews"]["totalCount"]
    return PullRequest(
        number=node["number"],
        url=node["url"],
        state=_STATES[node["state"]],
        author=parse_account(node["author"]),
        base_branch=node["baseRefName"],
        # `baseRefOid` does not follow the branch, but outlives it.
        base_commit=node["baseRef"]["target"]["oid"] if node["baseRef"] else node["baseRefOid"],
        head_branch=node["headRefName"],
        head_commit=node["headRefOid"],
        activity=f"{node['updatedAt']}/{comments}/{reviews}",
    )


def parse_comment(comment: Json) -> Comment:
    """Convert a REST comment."""
    author = parse_account(comment["user"])
    return Comment(
        id=str(comment["id"]),
        author=author,
        body=comment.get("body") or "",
        created_ms=parse_time_ms(comment["created_at"]),
        updated_ms=parse_time_ms(comment["updated_at"]),
        url=comment["html_url"],
        is_bot=author.endswith("[bot]"),
    )


def parse_reviews(reviews: list[Json], lines: list[Json], threads: list[Json]) -> list[Comment]:
    """Return the submitted reviews and their line comments, oldest first.

    Args:
        reviews: REST reviews, which include the drafts of the token's account.
        lines: REST review comments.
        threads: The nodes of `queries.REVIEW_THREADS`.
    """
    submitted = {item["id"]: _parse_review(item) for item in reviews if item["state"] != "PENDING"}
    resolved_ids = {
        int(first["fullDatabaseId"])
        for thread in threads
        if thread["isResolved"]
        for first in thread["comments"]["nodes"]
    }
    comments = list(submitted.values())
    for line in lines:
        review = submitted.get(line["pull_request_review_id"])
        if review is None and line["pull_request_review_id"] is not None:
            continue
        comment = parse_comment(line)
        # A line comment is dated when it was drafted, which can be long before anyone could see it.
        created_ms = max(comment.created_ms, review.created_ms if review else 0)
        is_resolved = not resolved_ids.isdisjoint((line["id"], line.get("in_reply_to_id")))
        comments.append(
            replace(
                comment,
                id=f"line-{comment.id}",
                kind="line",
                created_ms=created_ms,
                updated_ms=max(comment.updated_ms, created_ms),
                path=line["path"],
                line=line.get("line") or line.get("original_line") or 0,
                is_resolved=is_resolved or (review is not None and review.is_resolved),
            )
        )
    return sorted(comments, key=lambda comment: comment.created_ms)


def _parse_review(review: Json) -> Comment:
    times = dict.fromkeys(("created_at", "updated_at"), review["submitted_at"])
    return replace(
        parse_comment(review | times),
        id=f"review-{review['id']}",
        kind="review",
        verdict=_VERDICTS.get(review["state"], ""),
        is_resolved=review["state"] == "DISMISSED",
    )


def parse_checks(nodes: list[Json]) -> list[Check]:
    """Return one result for each job, given the nodes of `queries.CHECKS`.

    A repeated run replaces the earlier one. A job that runs for several events, such as the push
    and the pull request, gets the worst of their results.
    """
    latest: dict[tuple[str, str], Check] = {}
    for node in sorted(nodes, key=lambda node: node.get("databaseId") or 0):
        if node["__typename"] == "StatusContext":
            latest[node["context"], "commit status"] = _parse_status(node)
        else:
            check, workflow_run = _parse_check_run(node), node["checkSuite"]["workflowRun"]
            latest[check.name, workflow_run["event"] if workflow_run else ""] = check
    by_severity = sorted(latest.values(), key=lambda check: _CHECK_SEVERITY.index(check.state))
    worst = {check.name: check for check in by_severity}
    return [worst[name] for name in sorted(worst)]


def _parse_status(node: Json) -> Check:
    return Check(
        id=f"status-{node['id']}-{node['createdAt']}",
        name=node["context"],
        state=_CHECK_STATES.get(node["state"], "not_run"),
        summary=node["description"] or "",
        url=node["targetUrl"] or "",
    )


def _parse_check_run(node: Json) -> Check:
    state: CheckState = "pending"
    if node["status"] == "COMPLETED":
        state = _CHECK_STATES.get(node["conclusion"], "not_run")
    prefix, name = "run-", node["name"]
    if workflow_run := node["checkSuite"]["workflowRun"]:
        prefix, name = JOB_PREFIX, f"{workflow_run['workflow']['name']} / {name}"
        # A job that got no runner, as after a failed payment, fails without a step or a report.
        has_no_steps = node["steps"] is not None and node["steps"]["totalCount"] == 0
        if state == "failed" and has_no_steps and not node["summary"]:
            state = "not_run"
    return Check(
        id=f"{prefix}{node['databaseId']}",
        name=name,
        state=state,
        summary="\n".join(filter(None, (node["title"], node["summary"]))),
        url=node["url"],
    )
