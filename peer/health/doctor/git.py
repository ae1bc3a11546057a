"""Checks of a shared folder on a git remote."""

from __future__ import annotations

from peer.core.git_remote.access import DEPLOY_KEY_ADVICE, check_push, is_public
from peer.health.doctor.findings import Findings, finding_critical, finding_ok, finding_warn
from peer.storage.paths import Identity
from soma_registry.git.remote import GitError
from soma_registry.git.url import parse_git_location


def check_git_remote(identity: Identity) -> Findings:
    """Check that the repository is private and that a scheduled tick can push to it.

    Raises:
        GitError: The remote cannot be reached.
    """
    location = parse_git_location(identity.share)
    check = f"{identity.name}: git privacy"
    allows_anonymous_read = is_public(location)
    if allows_anonymous_read:
        text = "anyone can read the messages without logging in"
        yield finding_critical(check, text, f"make {location.url} private")
    elif allows_anonymous_read is None:
        yield finding_ok(check, "no HTTPS access was found; other ways to read were not tested")
    else:
        yield finding_ok(check, "reading over HTTPS requires a login")
    check = f"{identity.name}: git login"
    try:
        check_push(location, is_unattended=True)
    except GitError as error:
        text = f"scheduled ticks cannot push: {error.problem}"
        yield finding_warn(check, text, DEPLOY_KEY_ADVICE)
    else:
        yield finding_ok(check, "pushing needs no SSH agent and no prompt")
