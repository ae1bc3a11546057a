"""The small web shop on which the demo's team works: its files, its plan and its scripted agent."""

from __future__ import annotations

from pathlib import Path

import orjson

from peer.platform.shell import quote_posix

AGENT_FILE = "scripted_agent.py"
CONVENTION = "Prices are whole cents. Round a discount down, and never use floats for a price."
PLAN = """\
squad = "dev"

[[task]]
name = "discount"
text = "Add a discount in percent to a price in cents"

[[task]]
name = "shipping"
text = "Make shipping free for orders of 50 euros or more"

[[task]]
name = "checkout"
text = "Compute the checkout total"
after = ["discount", "shipping"]

[[task]]
name = "banner"
text = "Announce the sale in a banner"
"""
_AGENT = '''\
"""Stand in for a coding agent: recognise a task of the demo's plan, and write its code."""

import json
import re
import sys
from pathlib import Path


def write_function(module, signature, value, imports=""):
    Path(f"{module}.py").write_text(f"{imports}def {signature}:\\n    return {value}\\n")


def write_test(module, condition):
    Path(f"test_{module}.py").write_text(f"import {module}\\n\\nassert {condition}\\n")


prompt = sys.argv[1]
if "Compute the checkout" in prompt:
    imports = "from discount import apply\\nfrom shipping import fee\\n\\n\\n"
    value = "apply(cents, percent) + fee(cents)"
    write_function("checkout", "total(cents, percent)", value, imports)
    write_test("checkout", "checkout.total(1000, 10) == 1390")
    print("The total now includes the discount and the shipping fee.")
elif "Announce the sale" in prompt:
    if day := re.search(r"On (\\w+day)\\.", prompt):
        write_function("banner", "text()", repr(f"The sale ends on {day[1]}!"))
        print("Added the banner.")
    else:
        print(json.dumps({"question": "When does the sale end?"}))
elif "Make shipping free" in prompt:
    # The first attempt has an off-by-one error, which the project's check catches.
    operator = ">=" if Path("shipping.py").exists() else ">"
    write_function("shipping", "fee(cents)", f"0 if cents {operator} 5000 else 490")
    write_test("shipping", "shipping.fee(5000) == 0")
    print("Shipping is free from 50 euros.")
elif "Add a discount" in prompt:
    # Without the team's convention in its prompt, this task fails the check.
    operator = "//" if "never use floats" in prompt else "/"
    write_function("discount", "apply(cents, percent)", f"cents - cents * percent {operator} 100")
    write_test("discount", "discount.apply(999, 10) == 900")
    print("Added the discount, rounded down to whole cents.")
else:
    sys.exit("the scripted agent knows only the tasks of the demo")
'''
_CHECK = """\
import glob
import runpy

for path in sorted(glob.glob("test_*.py")):
    runpy.run_path(path)
"""


def write_project(repository: Path, python: str) -> None:
    """Write the project's first files. Its check runs with the interpreter at the path `python`."""
    check = orjson.dumps(f"{quote_posix(python)} -B run_tests.py").decode()
    files = {
        AGENT_FILE: _AGENT,
        "run_tests.py": _CHECK,
        "plan.toml": PLAN,
        ".peer.toml": f"check = {check}\n",
        # Only shared memory can take this file's content to the other machines.
        ".gitignore": "CLAUDE.md\n",
        "CLAUDE.md": f"- {CONVENTION}\n",
    }
    for name, content in files.items():
        (repository / name).write_text(content, encoding="utf-8")
