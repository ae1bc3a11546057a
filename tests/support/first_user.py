"""A user who is alone on one machine, and whose screen is searched for needless terms."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from itertools import takewhile

from tests.support.peer_cli import CliResult, PeerCli
from tests.support.web_client import WebClient, list_get_routes

_TERMS = re.compile(r"\b(?:steward|root|roster|baseline)s?\b", re.IGNORECASE)


@dataclass
class Screen:
    """Runs commands and their help, and collects in `findings` each line with such a term."""

    cli: PeerCli
    findings: list[str] = field(default_factory=list)

    def __call__(self, *args: str, code: int | None = 0) -> CliResult:
        """Run a command that must exit with `code`, unless that is None."""
        result = self.cli.run(args) if code is None else self.cli(*args, code=code)
        self.read(" ".join(args), result.stdout + result.stderr)
        words = list(takewhile(lambda word: re.fullmatch("[a-z]+", word), args[:2]))
        for count in range(len(words) + 1):
            self.read(" ".join(words[:count]), self.cli.run([*words[:count], "--help"]).stdout)
        return result

    def browse(self, name: str, *paths: str) -> None:
        """Read every page of a peer's dashboard that needs no ID, and some others."""
        browser = WebClient(self.cli, name).log_in()
        for path in (*(route for route in list_get_routes() if "{" not in route), *paths):
            response = browser.client.get(path)
            if "html" in response.headers.get("content-type", ""):
                self.read(path, re.sub(r"<[^>]*>", "\n", response.text))

    def read(self, source: str, text: str) -> None:
        """Search a text, apart from its paths, such as those of the account `root`."""
        for line in text.splitlines():
            finding = f"{source}: {line.strip()}"
            if _TERMS.search(re.sub(r"[~\w.-]*/\S+", "", line)) and finding not in self.findings:
                self.findings.append(finding)
