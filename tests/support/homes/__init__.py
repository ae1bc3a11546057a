"""Helpers that read and modify a home, so that only this package knows how it is stored.

`owner` is a peer or its `Home`. Functions that take a `ReadableHome` also accept a plain SQLite
connection, so the crash tests can inspect a program without running its code. Each modification is
one transaction, or part of the caller's.

The modules `sessions`, `tasks` and `forge` add the helpers of an extension to those before them. A
test imports the last one that it needs as `homes`.

These helpers make no assertions about the product; the tests do.
"""

# ruff: noqa: F403 - tests use `homes.NAME`, and explicit imports would repeat every name
from tests.support.homes._base import *
from tests.support.homes._database import *
from tests.support.homes._files import *
from tests.support.homes._knowledge import *
from tests.support.homes._messages import *
from tests.support.homes._pages import *
from tests.support.homes._state import *
