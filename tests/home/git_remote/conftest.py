"""Fixtures for the tests that use a git remote as the shared folder."""

from tests.support.git_team import team
from tests.support.servers.git_servers import https_server, ssh_server

__all__ = ["https_server", "ssh_server", "team"]
