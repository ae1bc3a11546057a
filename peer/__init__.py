"""The Python API and the command line of a peer.

    from peer import Peer

The names in `__all__` are public and follow semantic versioning; everything else may change.
Importing this package imports no other module: each name is loaded on first access.
"""

from __future__ import annotations

TYPE_CHECKING = False  # Avoids the cost of importing `typing`.

if TYPE_CHECKING:
    from typing import Any

    from peer.agents import turn
    from peer.agents.board_rows import RequestSummary as RequestSummary
    from peer.agents.board_rows import Wait as Wait
    from peer.agents.briefing.models import JournalTurn as JournalTurn
    from peer.agents.briefing.models import OpenRequest as OpenRequest
    from peer.agents.briefing.models import RecentTurn as RecentTurn
    from peer.agents.briefing.models import SentItem as SentItem
    from peer.agents.briefing.models import TurnBriefing as TurnBriefing
    from peer.agents.briefing.models import TurnBudget as TurnBudget
    from peer.agents.briefing.models import TurnCall as TurnCall
    from peer.agents.briefing.models import TurnCause as TurnCause
    from peer.agents.briefing.models import TurnGoal as TurnGoal
    from peer.agents.briefing.models import TurnInsight as TurnInsight
    from peer.agents.briefing.models import TurnMemory as TurnMemory
    from peer.agents.briefing.models import TurnMessage as TurnMessage
    from peer.agents.briefing.models import TurnOffer as TurnOffer
    from peer.agents.connections.results import CallError as CallError
    from peer.agents.connections.results import CallPendingError as CallPendingError
    from peer.agents.connections.transport import Call as Call
    from peer.agents.journal.descriptions import JournalAction as JournalAction
    from peer.agents.journal.descriptions import QuotedMessage as QuotedMessage
    from peer.agents.requests.submission import Claim as Claim
    from peer.agents.routines.status import RoutineStatus as RoutineStatus
    from peer.agents.snapshots.changes import FileNotice as FileNotice
    from peer.agents.status import AgentSummary as AgentSummary
    from peer.agents.teammates.models import TeamAlert as TeamAlert
    from peer.agents.teammates.models import Teammate as Teammate
    from peer.agents.teammates.models import TopicRecord as TopicRecord
    from peer.agents.turn import SearchResult as SearchResult
    from peer.agents.workspace.store import ProposedChange as ProposedChange
    from peer.bus.mail.cancel import Cancelled as Cancelled
    from peer.bus.mail.erase import Erased as Erased
    from peer.bus.mail.message import Message as Message
    from peer.bus.mail.message import MessageAction as MessageAction
    from peer.bus.mail.save_attachments import Saved as Saved
    from peer.bus.mail.send import Sent as Sent
    from peer.bus.mail.trace import Event as Event
    from peer.bus.mail.trace import Trace as Trace
    from peer.home.action_item import ActionItem as ActionItem
    from peer.home.tick_report import TickReport as TickReport
    from peer.interfaces.api.peer import Peer as Peer
    from peer.interfaces.api.simulate import simulate as simulate
    from peer.interfaces.api.simulate import simulate_seeds as simulate_seeds
    from peer.interfaces.views.models import Goal as Goal
    from peer.interfaces.views.models import Neighbour as Neighbour
    from peer.interfaces.views.models import Status as Status
    from peer.knowledge.insights.curation.caveats import Objection as Objection
    from peer.knowledge.insights.models import ItemReference as ItemReference
    from peer.knowledge.insights.recall import RecallHit as RecallHit
    from peer.knowledge.insights.recall import RecallResult as RecallResult
    from peer.simulation.results import SimulationResult as SimulationResult
    from peer.simulation.results import SimulationSeries as SimulationSeries
    from peer.simulation.scenario import AgentGroup as AgentGroup
    from peer.simulation.scenario import Cluster as Cluster
    from peer.simulation.scenario import Expectation as Expectation
    from peer.simulation.scenario import Fault as Fault
    from peer.simulation.scenario import IncomingMail as IncomingMail
    from peer.simulation.scenario import OwnerMessage as OwnerMessage
    from peer.simulation.scenario import Scenario as Scenario
    from peer.simulation.scenario import StandIn as StandIn
    from peer.simulation.scenario import Team as Team
    from soma_protocol.errors import HomeError as HomeError
    from soma_protocol.errors import HumanNeededError as HumanNeededError
    from soma_protocol.errors import NotFoundError as NotFoundError
    from soma_protocol.errors import SecretError as SecretError
    from soma_protocol.errors import ShareError as ShareError
    from soma_protocol.errors import SomaError as SomaError
    from soma_protocol.errors import TimedOutError as TimedOutError
    from soma_protocol.errors import UsageError as UsageError
    from soma_protocol.errors import WrongShareError as WrongShareError

    Turn = turn.Turn[Peer]

_MODULES = {
    "peer.interfaces.api.peer": ("Peer",),
    "peer.agents.connections.results": ("CallError", "CallPendingError"),
    "peer.agents.connections.transport": ("Call",),
    "peer.agents.journal.descriptions": ("JournalAction", "QuotedMessage"),
    "peer.knowledge.insights.models": ("ItemReference",),
    "peer.knowledge.insights.recall": ("RecallHit", "RecallResult"),
    "peer.knowledge.insights.curation.caveats": ("Objection",),
    "peer.agents.requests.submission": ("Claim",),
    "peer.agents.board_rows": ("RequestSummary", "Wait"),
    "peer.agents.status": ("AgentSummary",),
    "peer.agents.snapshots.changes": ("FileNotice",),
    "peer.agents.turn": ("SearchResult", "Turn"),
    "peer.agents.teammates.models": ("TeamAlert", "Teammate", "TopicRecord"),
    "peer.agents.briefing.models": (
        "JournalTurn",
        "OpenRequest",
        "RecentTurn",
        "SentItem",
        "TurnBriefing",
        "TurnBudget",
        "TurnCall",
        "TurnCause",
        "TurnGoal",
        "TurnOffer",
        "TurnInsight",
        "TurnMemory",
        "TurnMessage",
    ),
    "peer.agents.routines.status": ("RoutineStatus",),
    "peer.agents.workspace.store": ("ProposedChange",),
    "peer.bus.mail.cancel": ("Cancelled",),
    "peer.bus.mail.erase": ("Erased",),
    "peer.bus.mail.message": ("Message", "MessageAction"),
    "peer.interfaces.views.models": (
        "ActionItem",
        "Goal",
        "Neighbour",
        "Status",
    ),
    "peer.bus.mail.save_attachments": ("Saved",),
    "peer.bus.mail.send": ("Sent",),
    "peer.bus.mail.trace": ("Event", "Trace"),
    "peer.simulation.results": ("SimulationResult", "SimulationSeries"),
    "peer.interfaces.api.simulate": ("simulate", "simulate_seeds"),
    "peer.simulation.scenario": (
        "AgentGroup",
        "Cluster",
        "Expectation",
        "Fault",
        "IncomingMail",
        "OwnerMessage",
        "Scenario",
        "StandIn",
        "Team",
    ),
    "peer.home.tick_report": ("TickReport",),
    "soma_protocol.errors": (
        "HomeError",
        "HumanNeededError",
        "NotFoundError",
        "SecretError",
        "ShareError",
        "SomaError",
        "TimedOutError",
        "UsageError",
        "WrongShareError",
    ),
}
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
