"""The result types of `peer doctor`, and the function that applies its automatic fixes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Literal, NamedTuple

from soma_protocol.errors import SomaError
from soma_protocol.messages import Severity


class Finding(NamedTuple):
    """The result of one of the diagnostic checks that `peer doctor` runs.

    Attributes:
        check: The name of the check.
        severity: The severity of the problem, or "ok" if there is none.
        text: A one-line description of the result.
        remedy: The advice to show to the user. It is empty if the check passed.
        exit_code: The exit code that this finding causes.
        fix: An automatic repair, if one is safe and needs no decision. It may raise SomaError or
            OSError.
    """

    check: str
    severity: Severity | Literal["ok"]
    text: str
    remedy: str = ""
    exit_code: int = 0
    fix: Callable[[], object] | None = None

    def describe(self) -> str:
        """Return the problem and then its fix, as one line."""
        return "; ".join(filter(None, [self.text, self.remedy]))


Findings = Iterator[Finding]


class FixResult(NamedTuple):
    """The outcome of applying a finding's automatic fix; `error` is None on success."""

    check: str
    text: str
    error: str | None


def finding_ok(check: str, text: str) -> Finding:
    """Create a finding for a doctor check that passed."""
    return Finding(check, "ok", text)


def finding_warn(
    check: str, text: str, remedy: str, fix: Callable[[], object] | None = None
) -> Finding:
    """Create a `peer doctor` warning about a problem that does not stop the peer from working.

    Args:
        check: The name of the check.
        text: The problem.
        remedy: Instructions for the user.
        fix: A safe automatic repair, if there is one.
    """
    return Finding(check, "warn", text, remedy, 0, fix)


def finding_critical(
    check: str, text: str, remedy: str, fix: Callable[[], object] | None = None
) -> Finding:
    """Create a `peer doctor` result for something that is broken or unsafe, with exit code 1.

    Args:
        check: The name of the check.
        text: The problem.
        remedy: Instructions for the user.
        fix: A safe automatic repair, if there is one.
    """
    return Finding(check, "critical", text, remedy, 1, fix)


def finding_from_error(check: str, error: SomaError) -> Finding:
    """Convert an error to a failed finding with the same problem, remedy and exit code."""
    return Finding(check, "critical", error.problem, error.remedy, error.exit_code)


def apply_fixes(findings: list[Finding]) -> list[FixResult]:
    """Run the automatic fixes, once if findings share one, and return the outcomes."""
    results = []
    applied = []
    for finding in findings:
        if finding.fix is None or finding.fix in applied:
            continue
        applied.append(finding.fix)
        try:
            finding.fix()
            error = None
        except (SomaError, OSError) as failure:
            error = str(failure)
        results.append(FixResult(finding.check, finding.text, error))
    return results
