"""The text of the specification, for the tests that compare it with the code."""

from __future__ import annotations

from pathlib import Path

from peer.trust.policy import Action, Exit, Party, Verdict, decide


def read_specification(root: Path) -> str:
    """Return SPEC.md and then the chapters in tests/requirements, given the repository's root."""
    files = [root / "SPEC.md", *sorted((root / "tests/requirements").rglob("*.md"))]
    return "\n\n".join(file.read_text(encoding="utf-8") for file in files)


def format_policy_table() -> str:
    """Return the policy as the Markdown table that tests/requirements/core.md has."""
    words = {Verdict.ALLOW: "allow", Verdict.ASK: "ask", Verdict.DENY: "-"}
    rows = [["Action", *(party.value for party in Party)], ["---"] * (len(Party) + 1)]
    for exit_ in Exit:
        rows.append([f"**{exit_.value.capitalize()}**", *[""] * len(Party)])
        rows += [
            [action.description, *(words[decide(action, [party])] for party in Party)]
            for action in Action
            if action.exit == exit_
        ]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
