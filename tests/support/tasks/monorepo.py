"""A repository of two Python packages, and the commands that check each of them."""

from __future__ import annotations

import sys

_PACKAGE = {
    "Pipfile": "",
    "price.py": "def price():\n    return 1\n",
    "test_price.py": (
        "import unittest, price\n"
        "class Test(unittest.TestCase):\n"
        "    def test_price(self): assert price.price()\n"
    ),
}
FILES = {f"{name}/{path}": text for name in ("api", "web") for path, text in _PACKAGE.items()}
TEST_API = f"(cd api && {sys.executable} -SB -m unittest)"
TEST_WEB = TEST_API.replace("cd api", "cd web")
COMPILE_WEB = f"{sys.executable} -S -m compileall -q web"
