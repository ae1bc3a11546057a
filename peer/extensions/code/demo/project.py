"""The web shop on which the demo's night is spent: its files, its plan and its scripted engine."""

from __future__ import annotations

import json
from pathlib import Path

from peer.platform.shell import quote_posix

ENGINE_FILE = "scripted_engine.py"
_PLAN = """\
[[task]]
name = "shipping"
text = "Make shipping free from 50 euros"

[[task]]
name = "checkout"
text = "Compute the checkout total"
after = ["shipping"]
"""
_ENGINE = '''\
"""Stand in for a coding agent: recognise a task of the demo's plan, and write its code."""

import sys
from pathlib import Path

if "Compute the checkout" in sys.argv[1]:
    code = "from shipping import fee\\n\\n\\ndef total(cents):\\n    return cents + fee(cents)\\n"
    Path("checkout.py").write_text(code)
    Path("test_checkout.py").write_text("import checkout\\n\\nassert checkout.total(10) == 500\\n")
    print("The total now includes the shipping fee.")
else:
    # The first attempt has an off-by-one error, which the project's check catches.
    operator = ">=" if Path("shipping.py").exists() else ">"
    code = f"def fee(cents):\\n    return 0 if cents {operator} 5000 else 490\\n"
    Path("shipping.py").write_text(code)
    Path("test_shipping.py").write_text("import shipping\\n\\nassert shipping.fee(5000) == 0\\n")
    print("Shipping is free from 50 euros.")
'''
_CHECK = """\
import glob
import runpy

for path in sorted(glob.glob("test_*.py")):
    runpy.run_path(path)
"""


def write_project(repository: Path, python: str) -> None:
    """Write the project's first files. Its check runs with the interpreter at the path `python`."""
    check = json.dumps(f"{quote_posix(python)} -B run_tests.py", ensure_ascii=False)
    files = {
        ENGINE_FILE: _ENGINE,
        "run_tests.py": _CHECK,
        "plan.toml": _PLAN,
        ".peer.toml": f"check = {check}\n",
    }
    repository.mkdir()
    for name, content in files.items():
        (repository / name).write_text(content, encoding="utf-8")
