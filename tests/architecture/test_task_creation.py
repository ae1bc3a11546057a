"""No interface can add a task without the checks of `prepare_tasks` and `submit_tasks`."""

from __future__ import annotations

import re
from pathlib import Path

ALLOWED_MODULES = {
    r"INTO task\b": {"tasks/storage/store"},
    r"\.insert_task\b": {
        "tasks/submission/submit",
        # These tasks have no local submitter. Each module authorizes the item that causes one.
        "tasks/transfer/records",  # Another peer's task.
        "tasks/lifecycle/reviews",  # The review of a result.
    },
    r"\bPreparedTasks\(": {"tasks/submission/prepare"},
}


def test_only_the_listed_modules_create_tasks(root: Path) -> None:
    package = root / "peer"
    texts = {
        path.relative_to(package)
        .with_suffix("")
        .as_posix()
        .removeprefix("coding/"): path.read_text(encoding="utf-8")
        for path in package.rglob("*.py")
    }
    for pattern, allowed in ALLOWED_MODULES.items():
        assert {name for name, text in texts.items() if re.search(pattern, text)} == allowed
