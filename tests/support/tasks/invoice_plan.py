"""A small Python package, and a plan of ten tasks whose results have every kind of evidence."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import NamedTuple

import tomlkit

from peer.extensions.tasks.storage.rows import Task
from peer.kernel.base.config.settings_editor import update_settings
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer

INVOICE = '''"""Compute the totals of invoices."""

from dataclasses import dataclass, field
from decimal import ROUND_DOWN, Decimal

CENT = Decimal("0.01")
TAX_RATES = {"DE": Decimal("0.19"), "FR": Decimal("0.20")}


@dataclass
class Line:
    description: str
    price: Decimal
    quantity: int = 1

    def total(self):
        return self.price * self.quantity


@dataclass
class Invoice:
    country: str
    lines: list = field(default_factory=list)

    def add(self, description, price, quantity=1):
        self.lines.append(Line(description, Decimal(price), quantity))
        return self

    def remove(self, description):
        self.lines = [line for line in self.lines if line.description != description]

    def net(self):
        return sum(line.total() for line in self.lines)

    def tax(self):
        amount = self.net() * TAX_RATES[self.country]
        return amount.quantize(CENT, rounding=ROUND_DOWN)

    def gross(self):
        return self.net() + self.tax()


def format_amount(amount):
    return f"{amount:.2f} EUR"
'''
TEST = """import unittest

from billing.invoice import Invoice


class InvoiceTest(unittest.TestCase):
    def test_tax(self):
        invoice = Invoice("DE").add("Notebook", "9.99")
        self.assertEqual(str(invoice.tax()), "1.89")
"""
ROUNDING_SUMMARY = """## What changed
Tax was truncated, so invoices could be **one cent too low**.

- `Invoice.tax` now uses [commercial rounding](https://docs.python.org/3/library/decimal.html).
- `test_tax` expected the truncated amount, so I updated it.

| Net | Before | After |
|---|--:|--:|
| 9.99 | 1.89 | 1.90 |
"""
WORKFLOW = ".github/workflows/test.yml"


class _Step(NamedTuple):
    text: str
    script: str
    summary: str = "The change is complete."


_STEPS = {
    "rounding": _Step(
        "Round tax to the nearest cent",
        "sed -i s/ROUND_DOWN/ROUND_HALF_UP/ billing/invoice.py;"
        " sed -i s/1.89/1.90/ tests/test_invoice.py; echo '- Round tax half up.' > CHANGELOG.md",
        ROUNDING_SUMMARY,
    ),
    "workflow": _Step(
        "Run the tests in CI",
        "mkdir -p .github/workflows; printf 'on: push\\njobs:\\n  test:\\n    runs-on: "
        f"ubuntu-latest\\n    steps:\\n      - run: python -m unittest\\n' > {WORKFLOW}",
    ),
    "postcodes": _Step(
        "Add the delivery zones",
        "seq -f '%g,mainland' 10001 12100 > billing/postcodes.csv;"
        ' echo \'FEES = {"mainland": 5, "islands": 12}\' > billing/zones.py',
    ),
    "thousands": _Step("Group thousands in amounts", "sed -i 's/:.2f/:,.2f/' billing/invoice.py"),
    "quantity": _Step(
        "Refuse negative quantities",
        "sed -i '/def add/a\\        if quantity < 0:\\n            raise ValueError(quantity)'"
        " billing/invoice.py",
    ),
    "export": _Step(
        "Export lines as rows",
        "printf 'def export(invoice):\\n    return [vars(line) for line in invoice.lines]\\n'"
        " > billing/export.py",
    ),
    "france": _Step(
        "Test French invoices",
        "sed 's/DE/FR/; s/9.99/10/; s/1[.][0-9]*/2.00/' tests/test_invoice.py > tests/test_fr.py",
    ),
    "legacy": _Step("Delete the legacy module", "rm billing/legacy.py"),
    "readme": _Step("Describe the package", "echo 'Computes the totals of invoices.' >> README.md"),
    "floats": _Step("Replace any floats", "true", "All amounts are `Decimal` already."),
}


def run_invoice_plan(shop: RepositoryPeer, directory: Path) -> dict[str, Task]:
    """Run the plan until all its tasks are done, and return them by name."""
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    shop.commit_files(
        {
            ".gitignore": "__pycache__\n",
            "README.md": "# Billing\n",
            "billing/invoice.py": INVOICE,
            "billing/legacy.py": "def add_tax(cents):\n    return cents * 119 // 100\n",
            "tests/__init__.py": "",
            "tests/test_invoice.py": TEST,
        }
    )
    # The flaky check remembers its first run outside the working directory.
    update_settings(str(shop.cli.get_peer_dir("core")), {"work.sandbox": "off"})
    check = f"{sys.executable} -B -m unittest"
    entries = {
        name: {"name": name, "text": step.text, "check": check, "after": []}
        for name, step in _STEPS.items()
    }
    entries["export"]["check"] = (
        f"test -e billing/export.py && ! mkdir {directory / 'ran'} && {check}"
    )
    entries["france"]["after"] = ["rounding"]
    del entries["readme"]["check"]
    branches = []
    for name, step in reversed(_STEPS.items()):  # A prompt also quotes the task's predecessors.
        (directory / name).write_text(json.dumps({"result": step.summary}))
        branches.append(f'*"{step.text}"*) {step.script}; cat {directory / name};;')
    shop.script.write_text("\n".join(['case "$1" in', *branches, "esac"]))
    plan = directory / "plan.toml"
    plan.write_text(tomlkit.dumps({"engine": "hand", "task": list(entries.values())}))
    shop.cli.run(["do", "--as", "core", "--repo", str(shop.repo), "--plan", str(plan), "--wait"])
    return {task.name or "": task for task in homes.list_tasks(shop.peer, "done")}
