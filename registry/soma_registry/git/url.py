"""Parse the location of a shared folder on a git remote: `URL` or `URL#REF`.

A location may come from another person, in an invitation or a network move. Only forms that cannot
make git or ssh run a command are accepted (GIT-1), and errors never repeat a password.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from soma_protocol.errors import UsageError

DEFAULT_REF = "refs/soma/team"

_USER = r"(?:(?P<user>\w[\w.+-]*)@)?"
_HOST = r"(?P<host>[A-Za-z0-9][\w.-]*|\[[0-9A-Fa-f:]+\])"
_PATH = r"[\w.~/][\w.~/%+@=,-]*"
_FORMS = (
    rf"(?P<scheme>ssh|https)://{_USER}{_HOST}(?P<port>:\d{{1,5}})?(?P<path>/{_PATH})",
    # With a slash missing, git would take the scheme for the name of an SSH host.
    rf"(?!(?:https?|ssh|file|nats):/){_USER}{_HOST}:(?!//)(?P<path>{_PATH})",
    r"(?P<scheme>file)://(?P<path>/[^/\\].*)",
)
_REF = r"refs/(?:heads|soma)(?:/\w[\w-]*(?:\.(?!lock\b)[\w-]+)*)+"
# Several hosts accept an access token in place of the user name.
_CREDENTIAL = r"(?:\w+://)?[^/@:]*:[^/@]*@|https://(?:gh[a-z]_|github_pat_|glpat-|\w{32})[^/@]*@"


class GitLocation(NamedTuple):
    """A validated location.

    Attributes:
        url: The URL to pass to git.
        ref: The full name of the ref that holds the shared folder.
        scheme: `ssh`, `https` or `file`.
        host: The host without a user or port. It is empty for a file URL.
        path: The repository's path, as it is written in the URL.
    """

    url: str
    ref: str
    scheme: str
    host: str
    path: str


def parse_git_location(location: str) -> GitLocation:
    """Split a location into its URL and ref.

    Raises:
        UsageError: The URL contains a credential or has an unsupported form, or the ref is invalid.
    """
    url, separator, ref = location.partition("#")
    if re.match(_CREDENTIAL, location):
        raise UsageError(
            "the URL contains a password or token, which other members would see",
            "remove it, and use a git credential helper or an SSH key",
        )
    match = next(filter(None, (re.fullmatch(form, url, re.ASCII) for form in _FORMS)), None)
    if match is None or not url.isprintable():
        raise UsageError(
            f"{location.rpartition('@')[2].partition('?')[0]!r} is not a supported location",
            "use a folder, nats://HOST:PORT/NAME, or a git URL: USER@HOST:PATH, ssh://HOST/PATH, "
            "https://HOST/PATH or file:///PATH",
        )
    if separator and not re.fullmatch(_REF, ref, re.ASCII):
        raise UsageError(
            f"{ref!r} is not a supported ref", "use URL#refs/heads/NAME or URL#refs/soma/NAME"
        )
    parts = match.groupdict()
    return GitLocation(
        url, ref or DEFAULT_REF, parts.get("scheme", "ssh"), parts.get("host", ""), parts["path"]
    )
