"""The facts about agents that the layers below `peer.agents` need. That package writes them.

An *agent* is a peer with a directory and a runner. Its *host* is the user's own peer on the same
machine, whose scheduled job and service tick it and whose settings its engines use. The host's name
is in a file, so that agents can be listed without opening their databases.

Checks of trust and secrecy depend on these facts, so they read the home and no value from a caller.
"""

from __future__ import annotations

import os
from contextlib import suppress
from enum import Enum, Flag, auto
from typing import Any

from peer.home.storage import Home, state_keys
from soma_protocol import canonical
from soma_protocol.records import NamedTuple

HOST_FILE = "host"  # In an agent's identity directory: the name of its host's identity directory.

# The rows of an agent's table `approval` that `peer.agents.bindings` describes, and their subjects.
BINDING_KIND = "binding"
PERSON_BINDING, SENDER_BINDING, RULE_BINDING = "person/", "sender/", "rule/"
CHAT_HOLDER = "chat "  # It starts the holder who is an invited person.
ROUTINE_ORIGIN = "routine "  # It starts the origin of a request that one watch or condition feeds.


class RightKind(Enum):
    """A kind of right that a default sandboxed agent lacks. Its value begins the right's phrase."""

    NO_SANDBOX = "no sandbox"
    REPOSITORY = "the repository"
    UNBOUNDED_RULE = "the unbounded rule"
    BOUNDED_RULE = "the rule"
    WEB = "the web"
    HOST = "the host"
    PORT = "the port"
    REGISTRY = "the package registry"
    EXPORT = "exports to linked clusters"
    MAIL = "unasked mail through"
    CONNECTION = "the connection"
    FOLDER = "the folder"
    WRITABLE_FOLDER = "the writable folder"
    WATCHED_FOLDER = "the watched folder"


class Guard(Flag):
    """The approvals that a right of an agent calls for (CAUSE-20, CAUSE-22)."""

    OWN_SENDER = auto()  # One for each sandboxed agent of its owner that writes to it.
    OTHER_SENDER = auto()  # One for each sandboxed agent of another owner.
    OUTLET = auto()  # One for all agents of its owner, if another of them has private data.
    PRIVATE_DATA = auto()  # One for each other agent of its owner that has an outlet.


class Right(NamedTuple):
    """A right of an agent. `peer.trust.policy.RIGHT_GUARDS` says what follows from it.

    Attributes:
        name: Distinguishes the rights of a kind, or "". Other members may learn it.
        address: The URL, command or path that it leads to, or "". Only the owner may learn it.
    """

    kind: RightKind
    name: str = ""
    address: str = ""

    def describe(self) -> str:
        """Return a noun phrase, such as "the folder shop (/srv/shop)"."""
        address = self.address and f"({self.address})"
        return " ".join(filter(None, [self.kind.value, self.name, address]))


def is_agent_home(home: Home) -> bool:
    """Return whether the peer with this database is an agent."""
    return home.state.has(state_keys.AGENT_CONFIG)


def _load_fields(home: Home) -> Any:
    """Return the fields that `peer.agents.definition.config.save_agent_config` has stored."""
    data = home.state.get(state_keys.AGENT_CONFIG)
    if data is None:
        raise ValueError("the peer is not an agent")
    return canonical.decode(data)


def get_agent_directory(home: Home) -> str:
    """Return the directory in which an agent works. Raise `ValueError` for any other peer."""
    return str(_load_fields(home)["directory"])


def exports_insights(home: Home) -> bool:
    """Return False if the peer with this database is an agent whose new texts must stay local.

    A turn that was told that only its team reads them does not export, whatever its owner chooses.
    """
    if not is_agent_home(home):
        return True
    is_chosen = bool(_load_fields(home)["exports_insights"])
    return is_chosen and not home.state.has(state_keys.EXPORT_AWAITS_TURN)


def reads_linked_insights(home: Home) -> bool:
    """Return whether an agent gets linked clusters' insights. Raise `ValueError` for any other."""
    return bool(_load_fields(home)["derived"]["reads_linked_insights"])


def is_unconfined_agent(home: Home) -> bool:
    """Return whether the peer with this database is an agent that runs without a sandbox."""
    return is_agent_home(home) and Right(RightKind.NO_SANDBOX) in list_rights(home)


def list_rights(home: Home) -> list[Right]:
    """Return an agent's rights. Raise `ValueError` for any other peer."""
    rows = _load_fields(home)["derived"]["rights"]
    return [Right(RightKind[kind], name, address) for kind, name, address in rows]


def list_accepted_senders(home: Home) -> list[str]:
    """Return an agent's `accept_from`. Raise `ValueError` for any other peer."""
    return list(_load_fields(home)["accept_from"])


def list_named_people(home: Home) -> list[str]:
    """Return an agent's `people`, or none for any other peer."""
    return list(_load_fields(home).get("people", ())) if is_agent_home(home) else []


def load_bindings(home: Home) -> dict[str, str]:
    """Return the holder or the address to which each of an agent's grants is bound, by subject."""
    return dict(home.db.read("SELECT subject, digest FROM approval WHERE kind = ?", BINDING_KIND))


def format_member_holder(reuse_count: int) -> str:
    """Return the text that tells a member from the other holders of its name."""
    return f"member {reuse_count}"


def list_waiting_senders(home: Home) -> set[str]:
    """Return the full addresses of the authors and askers of the request that an agent serves.

    Between turns, they are those of all of its unhandled messages. Notices and broadcast notes
    get no reply, and do not count.
    """
    rows = home.db.read(
        "SELECT author, CASE item.kind WHEN 'question'"
        " THEN json_extract(CAST(data AS TEXT), '$.body.asker') END FROM item"
        " WHERE (kind = 'question' OR NOT (auto OR audience = 'all')) AND id IN ("
        " WITH running AS (SELECT id, request_id FROM turn"
        " WHERE id = (SELECT max(id) FROM turn) AND outcome = 'running')"
        " SELECT subject FROM turn_cause JOIN running USING (request_id)"
        " WHERE parent_turn IS NULL AND kind <> 'linked' AND request_id <> ''"
        " UNION ALL SELECT subject FROM turn_cause"
        " WHERE state NOT IN ('handled', 'dropped') AND kind <> 'linked' AND (NOT EXISTS"
        " (SELECT 1 FROM running) OR (parent_turn IS NULL AND turn_id = (SELECT id FROM running))))"
    )
    return {address for row in rows for address in row if isinstance(address, str)}


class TurnOrigin(NamedTuple):
    """The origin of an agent's running turn.

    Attributes:
        is_outsiders: Whether it serves an outsider.
        is_confined: Whether it sees no other request.
        may_have_mail: Whether that outsider is any but the agent's own watch or condition. A
            teammate's message does not tell the kind of its origin.
    """

    is_outsiders: bool = False
    is_confined: bool = False
    may_have_mail: bool = False


def load_turn_origin(home: Home) -> TurnOrigin:
    """Return the origin of the running turn. All fields are false if there is none."""
    row = home.db.read_one(
        "SELECT origin, is_confined FROM turn CROSS JOIN request ON request.id = request_id"
        " WHERE turn.id = (SELECT max(id) FROM turn) AND outcome = 'running'"
    )
    origin, is_confined = row or ("", False)
    may_have_mail = bool(origin) and not origin.startswith(ROUTINE_ORIGIN)
    return TurnOrigin(bool(origin), bool(is_confined), may_have_mail)


def is_handover_due(home: Home) -> bool:
    """Return whether an agent was asked to stop for a move, and has not sent its final copy."""
    return home.state.has(state_keys.HANDOVER_TO) and not home.state.has(state_keys.IS_HANDED_OVER)


def limit_to_handled(home: Home, stream_row_id: int, seq: int) -> int:
    """Lower a stream's position to before its first page with a message that awaits a turn."""
    if not is_agent_home(home):
        return seq
    first_seq = home.db.read_int(
        "SELECT min(seq) FROM (SELECT seq FROM turn_cause CROSS JOIN item ON item.id = subject"
        " WHERE turn_cause.state NOT IN ('handled', 'dropped') AND turn_cause.state <> 'passive'"
        " AND stream_row_id = ?1"
        " UNION ALL SELECT seq FROM item WHERE row_id > ?2 AND stream_row_id = ?1)",
        stream_row_id,
        home.state.get(state_keys.TURN_ITEM_CURSOR),
    )
    return min(seq, first_seq - 1) if first_seq else seq


def describe_absent_directory(home: Home) -> str:
    """Return a clause if an agent's directory is missing or an empty mount point, or else "".

    A directory that is in use has at least its `agent.toml`. A file manager may leave hidden files
    in a mount point.
    """
    directory = get_agent_directory(home)
    try:
        with os.scandir(directory) as entries:
            is_empty = all(entry.name.startswith((".", "lost+found")) for entry in entries)
    except FileNotFoundError, NotADirectoryError:
        return f"its directory {directory} is missing"
    except OSError as error:
        return f"its directory {directory} cannot be read ({error.strerror})"
    if is_empty and home.state.get(state_keys.AGENT_DEFINITION):
        return f"its directory {directory} is empty, as if its drive were not mounted"
    return ""


def find_host_folder(folder: str | None) -> str | None:
    """Return the identity directory of an agent's host, or None for any other peer's directory."""
    if folder is not None:
        with suppress(OSError), open(os.path.join(folder, HOST_FILE), encoding="utf-8") as file:
            return os.path.join(os.path.dirname(folder), file.read())
    return None


def list_agent_folders(host_folder: str | None) -> list[str]:
    """Return the identity directories of the agents that a peer hosts, sorted by name."""
    if not host_folder:
        return []
    parent = os.path.dirname(host_folder)
    folders = (os.path.join(parent, name) for name in sorted(os.listdir(parent)))
    # An agent whose addition or removal was interrupted has no identity.
    return [
        folder
        for folder in folders
        if find_host_folder(folder) == host_folder
        and os.path.exists(os.path.join(folder, "identity.json"))
    ]
