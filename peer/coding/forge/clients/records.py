"""The values that a forge returns, in the same form for every forge.

Text is exactly as its author wrote it, and therefore untrusted. Account names are in lower case,
because forges ignore their case; a deleted account has an empty name. Times are Unix times in
milliseconds on the forge's clock, with a resolution of one second.
"""

from __future__ import annotations

from typing import Literal

from soma_protocol.records import record

ForgeKind = Literal["github", "gitea"]
PullRequestState = Literal["open", "merged", "closed"]
CommentKind = Literal["comment", "review", "line"]
ReviewVerdict = Literal["", "approved", "changes_requested"]
CheckState = Literal["pending", "passed", "failed", "not_run"]


@record
class ForgeLocation:
    """The address of a repository on a forge.

    Attributes:
        kind: The API. Forgejo has Gitea's.
        server_url: The root of the web site, with any port and subpath, without a final slash.
        owner: The account or organization.
        name: The repository's name.
    """

    kind: ForgeKind
    server_url: str
    owner: str
    name: str

    @property
    def full_name(self) -> str:
        """The repository as `OWNER/NAME`."""
        return f"{self.owner}/{self.name}"

    @property
    def url(self) -> str:
        """The repository's web page, which git also accepts as a remote."""
        return f"{self.server_url}/{self.full_name}"


@record(kw_only=True)
class Repository:
    """A repository's settings.

    Attributes:
        default_branch: The usual base of pull requests.
        is_private: Whether only accounts that were given access can read it.
        can_push: Whether the token's account has write access.
    """

    default_branch: str
    is_private: bool
    can_push: bool


@record(kw_only=True)
class Issue:
    """An issue. `updated_ms` changes with its text, its labels and its comments.

    `uploads` has the paths of attached files, which on Gitea need not occur in the text.
    """

    number: int
    url: str
    title: str
    body: str
    author: str
    labels: tuple[str, ...]
    is_open: bool
    updated_ms: int
    uploads: tuple[str, ...] = ()


@record(kw_only=True)
class LabelEvent:
    """The addition of a label to an issue.

    Attributes:
        id: Differs each time that the label is added.
        actor: The account that added it.
        created_ms: The time of the addition.
    """

    id: str
    actor: str
    created_ms: int


@record(kw_only=True)
class PullRequest:
    """A pull request.

    Attributes:
        number: Its number, which no issue of the repository has.
        url: Its web page.
        state: Whether it is open, merged, or closed without a merge.
        author: The account that opened it.
        base_branch: The branch to merge into.
        base_commit: A recent commit of that branch.
        head_branch: The branch to merge.
        head_commit: That branch's commit, which can lag behind a push by some seconds.
        activity: An opaque value that changes when a comment or a review is added. Only
            `Forge.get_pull_request` is required to set it.
    """

    number: int
    url: str
    state: PullRequestState
    author: str
    base_branch: str
    base_commit: str
    head_branch: str
    head_commit: str
    activity: str = ""


@record(kw_only=True)
class Comment:
    """A plain comment, a submitted review, or a review's comment on a line.

    Attributes:
        id: Unique in the repository, among all three kinds.
        kind: Which of the three it is.
        author: The account that wrote it. Accounts with write access can edit it too.
        body: The text, which a review may lack.
        created_ms: The time of writing.
        updated_ms: The time of the last change.
        url: Its web page.
        is_bot: Whether the forge marks the author as a program.
        verdict: A review's verdict, if it has one.
        path: A line comment's file.
        line: A line comment's line number, or 0 if unknown.
        is_resolved: Whether its thread was resolved or its review was dismissed.
        uploads: The paths of attached files, as for an issue.
    """

    id: str
    kind: CommentKind = "comment"
    author: str
    body: str
    created_ms: int
    updated_ms: int
    url: str = ""
    is_bot: bool = False
    verdict: ReviewVerdict = ""
    path: str = ""
    line: int = 0
    is_resolved: bool = False
    uploads: tuple[str, ...] = ()


@record(kw_only=True)
class Check:
    """The latest result of one CI job for a commit.

    Attributes:
        id: Differs for each run of the job.
        name: The job's name, which is the same for every commit.
        state: `not_run` means that the job was skipped or cancelled, or could not start.
        summary: The job's description of the result.
        url: The job's web page.
    """

    id: str
    name: str
    state: CheckState
    summary: str = ""
    url: str = ""
