"""Turn the output of a failed git command into an error that states the problem and the fix.

git has one exit code for all failures, so its messages, in the C locale, are the only evidence. The
host writes some of them. They affect advice and retries, but never whether a write counts as done.
"""

from __future__ import annotations

import re

from soma_registry.git.remote import (
    GitError,
    InvalidRefError,
    LoginError,
    MissingObjectError,
    MissingRefError,
    PushRefusedError,
    RateLimitError,
    UnreachableError,
)

REPAIR_ADVICE = "find out who pushed it, then run `peer member repair --remote`"
CONNECTION_ADVICE = "check the URL and your network connection"
REF_CONFLICT_PROBLEM = "another ref's name conflicts with that of the shared folder"
REF_CONFLICT_ADVICE = "find it with `git ls-remote {url}`, and delete it"
_MAX_DETAIL_CHARS = 200
_PREFIXES = re.compile(r"^(?:(?:remote|fatal|error): *)+")
_PROGRESS = re.compile(r"\b(?:objects|deltas): +\d|^(?:remote: )?Total \d|^Delta compression")

# The pattern of a line, then the error's type, problem and remedy. The first match applies.
_CAUSES: tuple[tuple[str, type[GitError], str, str], ...] = (
    # This comes first, because git quotes the malformed object, whose text could match any pattern.
    (
        r"fsck error|attempting to allocate|maximum (?:allowed )?tree depth",
        InvalidRefError,
        "the git remote has a malformed or oversized object",
        REPAIR_ADVICE,
    ),
    (
        r"matches more than one|exists; cannot create",
        PushRefusedError,
        REF_CONFLICT_PROBLEM,
        REF_CONFLICT_ADVICE,
    ),
    (
        r"(?:error:|HTTP) 429|too many (?:requests|pushes)|rate.limit|throttled|abuse detection",
        RateLimitError,
        "the git server has applied a rate limit",
        "syncing resumes after a pause; if this persists, let the peers sync less often",
    ),
    (
        r"couldn't find remote ref",
        MissingRefError,
        "the git remote has no shared folder",
        "check the URL, including any #REF at its end; "
        "if the ref was deleted, a member restores it with `peer member repair --remote`",
    ),
    (
        r"host key verification failed",
        LoginError,
        "the git server's SSH key is unknown or has changed",
        "run `git ls-remote {url}` in a terminal and verify the key",
    ),
    (
        r"certificate (?:verification failed|problem|subject name)",
        UnreachableError,
        "git does not trust the server's TLS certificate",
        "check the host name; for a private CA, set `http.sslCAInfo` in your global git settings",
    ),
    (
        r"stale info|cannot lock ref|failed to (?:update ref|lock)|incorrect old value"
        r"|reference already exists",
        GitError,
        "the git remote's ref is being updated or is locked",
        "try again",
    ),
    (
        r"\[remote rejected\]|(?:is|was) archived",
        PushRefusedError,
        "the git server refused the push",
        "check the repository's permissions, policies and quota",
    ),
    (
        r"(?:error:|HTTP) 4(?:03|13)|permission to .* denied|read.only|write access"
        r"|not (?:allowed|authorized) to",
        PushRefusedError,
        "the git server refused access",
        "give this machine's key or token read and write access to the repository",
    ),
    (
        r"could not read (?:username|password)|unable to get password|authentication failed"
        r"|permission denied \(|(?:error:|HTTP) 401",
        LoginError,
        "git could not log in to the remote",
        "add an SSH key or a credential helper, so that `git ls-remote {url}` needs no prompt",
    ),
    (
        r"repository.* not found|does not appear to be a git repository|could not be found"
        r"|cannot find repository",
        LoginError,
        "the git repository does not exist, or this login cannot see it",
        "check the URL, or create an empty private repository on the server",
    ),
    (
        r"mismatched algorithms|hash algorithm",
        GitError,
        "the git repository does not use SHA-1",
        "create one with the default object format",
    ),
    (
        r"^(?:fatal|error): .*(?:bad (?:tree |config )?(?:object|line)|is corrupt|is empty"
        r"|unresolved delta|not a git repository|packfile |index file |missing \w+ object"
        r"|necessary objects|expected object|unable to read)",
        MissingObjectError,
        "the local mirror of the git remote is damaged",
        "it is fetched again at the next tick",
    ),
    (
        r"^(?:fatal|error): .*no space left",
        GitError,
        "the disk of the home is full",
        "free some space",
    ),
)


def classify_failure(output: str, url: str) -> GitError:
    """Return the error for a failed command's output, given the remote's URL for the advice."""
    lines = [line for line in output.splitlines() if _is_informative(line)]
    for pattern, error_type, problem, remedy in _CAUSES:
        for line in lines:
            # The repository's name could otherwise match a pattern.
            if re.search(pattern, line.replace(url, "")[:1_000], re.IGNORECASE):
                reasons = [other for other in lines if other.startswith("remote: ")]
                detail = reasons[0] if reasons and error_type is PushRefusedError else line
                return error_type(f"{problem} ({_clean_detail(detail)})", remedy.format(url=url))
    detail = next((line for line in lines if not line.lower().startswith("warning:")), "no reason")
    return UnreachableError(
        f"cannot reach the git remote ({_clean_detail(detail)})", CONNECTION_ADVICE
    )


def _is_informative(line: str) -> bool:
    """Return whether a line is neither progress nor the padding around a host's message."""
    return not _PROGRESS.search(line) and any(map(str.isalnum, _PREFIXES.sub("", line)))


def _clean_detail(line: str) -> str:
    """Shorten a line of git's output, and remove credentials and control characters from it."""
    line = re.sub(r"^unable to access '.*?': |^!\t\S+", "", _PREFIXES.sub("", line))
    line = re.sub(r"://[^/\s]*@", "://", line).replace("`", "'")
    return "".join(filter(str.isprintable, " ".join(line.split())))[:_MAX_DETAIL_CHARS].rstrip(".")
