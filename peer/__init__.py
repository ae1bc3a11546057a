"""A running peer: its home, its tick, its command line, and the names that programs import.

    from peer import Peer

What is in `__all__` is public and follows semantic versions; everything else may change. Importing
this imports nothing else: a name is loaded when it is first asked for.
"""

from __future__ import annotations

TYPE_CHECKING = False  # as type checkers read it, without the time that `typing` takes

if TYPE_CHECKING:
    from typing import Any

    from peer.api.peer import Peer as Peer
    from peer.api.restart import Briefing as Briefing
    from peer.api.states import Approval as Approval
    from peer.api.states import Notice as Notice
    from peer.api.states import Goal as Goal
    from peer.api.states import Neighbour as Neighbour
    from peer.api.states import Status as Status
    from peer.api.states import Task as Task
    from peer.api.story import ActivityEntry as ActivityEntry
    from peer.core.report import TickReport as TickReport
    from peer.knowledge.digest import Digest as Digest
    from peer.mail.cancel import Cancelled as Cancelled
    from peer.mail.erase import Erased as Erased
    from peer.mail.message import Message as Message
    from peer.mail.save_attachments import Saved as Saved
    from peer.mail.send import Sent as Sent
    from peer.mail.trace import Event as Event
    from peer.mail.trace import Trace as Trace
    from peer.storage.task_options import TaskOptions as TaskOptions
    from peer.tick.dispatch import Handler as Handler
    from peer.tick.dispatch import Received as Received
    from peer.tick.dispatch import HandlerView as HandlerView
    from peer.voting.proposals import ProposalStatus as ProposalStatus
    from protocol.effect import Effect as Effect
    from protocol.effect import Escalate as Escalate
    from protocol.effect import Publish as Publish
    from protocol.effect import RecordEvidence as RecordEvidence
    from protocol.effect import StoreKnowledge as StoreKnowledge
    from protocol.effect import Send as Send
    from protocol.effect import ResolveAlert as ResolveAlert
    from protocol.errors import HomeError as HomeError
    from protocol.errors import HumanNeededError as HumanNeededError
    from protocol.errors import NotFoundError as NotFoundError
    from protocol.errors import ShareError as ShareError
    from protocol.errors import SomaError as SomaError
    from protocol.errors import TimedOutError as TimedOutError
    from protocol.errors import UsageError as UsageError
    from protocol.errors import WrongShareError as WrongShareError
    from protocol.messages import Alert as Alert
    from protocol.messages import Announcement as Announcement
    from protocol.messages import Answer as Answer
    from protocol.messages import Insight as Insight
    from protocol.messages import Item as Item
    from protocol.messages import Note as Note
    from protocol.messages import Question as Question
    from protocol.trouble import HealthIssue as HealthIssue

_MODULES = {
    "peer.api.peer": ("Peer",),
    "peer.api.story": ("Sentence",),
    "peer.mail.cancel": ("Cancelled",),
    "peer.mail.erase": ("Erased",),
    "peer.tick.dispatch": ("Handler", "Received", "View"),
    "peer.knowledge.digest": ("Digest",),
    "peer.mail.message": ("Message",),
    "peer.api.restart": ("Restart",),
    "peer.api.states": ("Approval", "Concern", "Goal", "Neighbour", "Status", "Task"),
    "peer.mail.save_attachments": ("Saved",),
    "peer.mail.send": ("Sent",),
    "peer.mail.trace": ("Event", "Trace"),
    "peer.storage.tasks": ("Options",),
    "peer.voting.proposals": ("Proposed",),
    "peer.core.report": ("Report",),
    "protocol.effect": (
        "Effect", "Escalate", "Publish", "RecordEvidence", "Remember", "Send", "Settle",
    ),
    "protocol.errors": (
        "HomeError", "HumanNeededError", "NotFoundError", "ShareError", "SomaError",
        "TimedOutError", "UsageError", "WrongShareError",
    ),
    "protocol.messages": (
        "Alert", "Announcement", "Answer", "Insight", "Item", "Note", "Question",
    ),
    "protocol.trouble": ("Trouble",),
}  # fmt: skip
_MODULE_OF = {name: module for module, names in _MODULES.items() for name in names}

__all__ = sorted(_MODULE_OF)  # noqa: PLE0605


def __getattr__(name: str) -> Any:
    if name not in _MODULE_OF:
        raise AttributeError(f"module 'peer' has no attribute {name!r}")
    from importlib import import_module

    value = globals()[name] = getattr(import_module(_MODULE_OF[name]), name)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_MODULE_OF})
