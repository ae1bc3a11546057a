"""The diagnosis of a host's refusals and of mistyped locations."""

from __future__ import annotations

import pytest

from peer.home.git_remote.errors import CONNECTION_ADVICE, classify_failure
from soma_protocol.errors import UsageError
from soma_registry.git.remote import GitError, LoginError, PushRefusedError, UnreachableError
from soma_registry.git.url import parse_git_location

URL = "git@host:me/team.git"


@pytest.mark.parametrize(
    ("reason", "error_type"),
    [
        ("Deploy Key: 1:k is not authorized to write to me/team", PushRefusedError),
        ("Repo: me/team is archived", PushRefusedError),
        ("Cannot find repository me/team", LoginError),
        ("Any other reason", UnreachableError),
    ],
)
def test_gitea_ssh_refusal_keeps_its_reason(reason: str, error_type: type[GitError]) -> None:
    output = f"error:\nerror: {reason}\nerror:\nfatal: Could not read from remote repository.\n"
    error = classify_failure(output, URL)
    assert type(error) is error_type
    assert reason in error.problem


def test_untrusted_certificate_is_neither_a_network_nor_a_login_problem() -> None:
    error = classify_failure("fatal: server certificate verification failed. CAfile: none", URL)
    # The privacy check would take a login error as proof that the repository is private.
    assert type(error) is UnreachableError
    assert error.remedy != CONNECTION_ADVICE


@pytest.mark.parametrize("scheme", ["https", "ssh", "file", "nats"])
def test_scheme_with_a_missing_slash_is_not_an_ssh_host(scheme: str) -> None:
    with pytest.raises(UsageError):
        parse_git_location(f"{scheme}:/host/team.git")
