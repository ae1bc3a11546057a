"""Select the passages of an agent's past that its briefing recalls (PAST-5)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, islice, zip_longest

from peer.agents.briefing.models import TurnBriefing, TurnMemory
from peer.agents.definition.config import load_agent_config
from peer.agents.definition.directory import CHECKLIST_FILE, INSTRUCTION_FILES, SKILLS_FOLDER
from peer.agents.memory.indexing import index_files, index_history
from peer.agents.memory.search import iter_memories, select_words
from peer.agents.memory.store import PassageFilter
from peer.agents.turns.sight import Sight
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.local_peer import LocalPeer
from peer.home.text import format_timestamp
from peer.knowledge.hooks import open_similarity
from soma_protocol.records import replace
from soma_protocol.words import STOP_WORDS

MAX_MEMORY_BYTES = 2_000  # Of the recalled text alone.
MAX_MEMORIES = 12
_MAX_QUERIES = 3
_MAX_CANDIDATES = 30
_MAX_RANKED_MATCHES = 3_000
# These are no records: they are in force, or in a subfolder are another project's instructions.
_INSTRUCTION_NAMES = (
    *INSTRUCTION_FILES,
    CHECKLIST_FILE,
    *(f"{name.upper()}.md" for name in PROGRAM_NAMES),
)


def add_memories(
    agent: LocalPeer, briefing: TurnBriefing, subjects: Sequence[str], sight: Sight | None
) -> TurnBriefing:
    """Return a briefing with the best passages for its subjects, such as its messages' texts."""
    index_history(agent)
    omitted = briefing.omitted
    if file_count := index_files(agent):
        omitted = omitted | {"unsearched_files": file_count}
    # Separate searches keep one message of a batch from taking all places.
    queries = [*subjects[: _MAX_QUERIES - 1], "\n".join(subjects[_MAX_QUERIES - 1 :])]
    similarity = open_similarity(agent)
    rankings = [
        iter_memories(agent, query, PassageFilter(), _MAX_RANKED_MATCHES, similarity, sight)
        for query in queries
        if not STOP_WORDS.issuperset(select_words(query))
    ]
    candidates = (
        memory
        for memory in chain.from_iterable(zip_longest(*rankings))
        if memory and not memory.id.startswith(f"{SKILLS_FOLDER}/")
        if not memory.id.rpartition("/")[2].startswith(_INSTRUCTION_NAMES)
    )
    # A complete journal has the summaries and the actions of its turns, in other words.
    shown_ids = {str(turn.id) for turn in briefing.journal if "journal" not in briefing.omitted}
    best = list(islice((each for each in candidates if each.id not in shown_ids), _MAX_CANDIDATES))
    texts = list(_iter_shown_texts(briefing))
    config = load_agent_config(agent.home)
    if config.engines and any(".md" in memory.id for memory in best):
        from peer.agents.workspace.reader import Workspace

        workspace = Workspace(config.directory)
        texts += [*workspace.instructions.values(), *workspace.notes.values()]
    shown = " ".join(" ".join(texts).split())
    rows: list[TurnMemory] = []
    free_bytes = MAX_MEMORY_BYTES
    for id, passage, audience, _ in best:
        text = " ".join(passage.text.split())
        if len(text.encode()) > free_bytes or f" {text} " in f" {shown} ":
            continue
        free_bytes -= len(text.encode())
        shown += f" {text}"
        rows.append(
            TurnMemory(
                id=id,
                kind=passage.kind,
                sender=agent.short_name(passage.author),
                to=audience and agent.short_name(audience),
                at=format_timestamp(passage.at),
                text=passage.text,
                is_part=bool(passage.is_part),
            )
        )
    # A correction then follows the statement that it corrects.
    memories = sorted(rows[:MAX_MEMORIES], key=lambda row: row.at)
    return replace(briefing, memories=memories, omitted=omitted)


def _iter_shown_texts(briefing: TurnBriefing) -> Iterator[str]:
    """Yield the texts that a briefing has anyway, however much of it has to be left out."""
    yield from (row.text for row in (*briefing.mail_history, briefing.last_report) if row)
    for message in (*briefing.messages, *filter(None, (row.message for row in briefing.causes))):
        yield message.text
        yield from (entry.text for entry in message.history)
    for turn in briefing.journal:
        yield turn.summary
        yield from (entry.text for entry in turn.inputs)
        yield from (action.text for action in turn.actions)
    for last in briefing.recent_turns[-1:]:
        yield last.summary
        yield from (entry.text for entry in last.received)
