"""Fixtures for the tests that use a git remote as the shared folder."""

from tests.support.git_servers import https_server, ssh_server
from tests.support.git_team import team

__all__ = ["https_server", "ssh_server", "team"]
