"""What tests ask of a home, and do to it, in plain words: only here they know how it is stored.

`whose` is a peer or its home; what only reads takes the connection to a database file, too, so that
whoever judges a program from outside (`crash`) runs no code of it. Whatever changes a home is one
transaction, or a part of the one in which it is called.

It does *not* assert anything: tests say what must hold.
"""

# ruff: noqa: F403 - tests say `homes.NAME`, whichever part has it; a list would repeat every name
from tests.support.homes._base import *
from tests.support.homes._database import *
from tests.support.homes._files import *
from tests.support.homes._knowledge import *
from tests.support.homes._messages import *
from tests.support.homes._pages import *
from tests.support.homes._state import *
from tests.support.homes._tasks import *
