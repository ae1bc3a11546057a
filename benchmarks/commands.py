"""Wall time of whole commands, compared with `python -c pass`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from unittest.mock import patch

from benchmarks.measure import Target, Trial, compare, measure, print_verdict
from benchmarks.network import Network, deliver, make_notes, temporary_network
from peer.bus.delivery.write_heartbeat import publish_current_heartbeat
from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.sessions.runtime.registry import record_activity, register_session
from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer, open_peer
from peer.service.tick.phases import run_tick
from soma_protocol.messages import Insight, ItemHead, build_item
from soma_protocol.page import ALL
from tests.support.repositories import run_git
from tests.support.tasks.submit import add_task

ROUNDS = 25
NAMES = ("core", "librarian", "scout", "smith", "warden")
BARE = "python -c pass"
HELP = "peer --help"
INBOX = "peer inbox --json"
SEND = "peer send"
LARGE_SEND = "peer send, in a large repository"
ACKNOWLEDGED_SEND = "peer send, a new receipt"
HOOK = "peer hook PreToolUse"
EDIT_HOOK = "peer hook PreToolUse, an edit"
IDLE_TICK = "peer tick, nothing new"
BUSY_TICK = "peer tick, a message and heartbeats"
TASK_LIST = "peer task list"
STATUS = "peer status"
PLAIN_STATUS = "peer status, no tasks"
BUSY_STATUS = "peer status, new heartbeats"
BOUNDS = {
    HOOK: 3,
    EDIT_HOOK: 3,
    HELP: 4,
    INBOX: 6,
    SEND: 11,
    LARGE_SEND: 11,
    ACKNOWLEDGED_SEND: 12,
    IDLE_TICK: 11,
    BUSY_TICK: 15,
    TASK_LIST: 12,
    STATUS: 12,
    PLAIN_STATUS: 12,
}
TASKS_PER_STATE = 6
INSIGHTS = 10_000
TRIGGER_BOUND = 4
MAX_MEMORY_MIB = 60
MANY_PEERS = 200
MAX_READ_MB = 0.75
MAX_UNACKNOWLEDGED = 8
LARGE_DIRECTORIES = 2_500  # More than the search for environment files enters.
# Several of its words make the detector of secrets look more closely.
REPORT = (
    "The token refresh in src/payments/stripe_webhooks.py fails since commit 9f8e7d6c5b4a39281706. "
    "Ask ops@example.org about task-12."
)
TARGETS = (
    *(f"{command}: at most {bound} times as long as {BARE}" for command, bound in BOUNDS.items()),
    f"a tool hook that shows none of {INSIGHTS:,} insights: at most {TRIGGER_BOUND} times {BARE}",
    f"an idle tick uses at most {MAX_MEMORY_MIB} MiB of memory",
    f"an idle tick among {MANY_PEERS} peers reads at most {MAX_READ_MB} MB from the shared folder",
)

# Linux includes the parent's memory in a child's peak, so a small interpreter starts the command.
_PEAK_MEMORY_SCRIPT = """
import os, sys
child = os.posix_spawnp(sys.argv[1], sys.argv[1:], os.environ, file_actions=[
    (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)])
_, status, used = os.wait4(child, 0)
print(used.ru_maxrss)
sys.exit(status != 0)
"""


def run(rounds: int) -> None:
    """Print the command times, and the peak memory and the reads of an idle tick."""
    with temporary_network(NAMES) as network:
        commands = _Commands(network)
        trials: dict[str, Trial] = {
            BARE: lambda: commands.time_process([sys.executable, "-c", "pass"]),
            HOOK: commands.hook,
            EDIT_HOOK: commands.edit_hook,
            HELP: lambda: commands.time_command("--help"),
            INBOX: lambda: commands.time_command("inbox", "--as", "core", "--json"),
            SEND: commands.send,
            LARGE_SEND: commands.send_from_large_repository,
            ACKNOWLEDGED_SEND: commands.acknowledged_send,
            IDLE_TICK: commands.idle_tick,
            BUSY_TICK: commands.busy_tick,
            TASK_LIST: lambda: commands.time_command("task", "list", "--as", "scout"),
            STATUS: partial(commands.status, "scout"),
            PLAIN_STATUS: partial(commands.status, "warden"),
            BUSY_STATUS: commands.busy_status,
        }
        targets = [Target(command, at_most=bound) for command, bound in BOUNDS.items()]
        compare("Commands in a network of five peers", BARE, trials, targets, rounds)
        peak = commands.measure_peak_memory_mib()
        bound = f"at most {MAX_MEMORY_MIB} MiB"
        print_verdict(
            "peak memory of an idle tick", bound, f"{peak:.1f} MiB", peak <= MAX_MEMORY_MIB
        )
        _compare_tool_hooks(commands, trials[BARE], rounds)
    measure_tick_reads()


def measure_tick_reads() -> None:
    """Print the bytes that an idle tick reads after every other heartbeat has changed."""
    with temporary_network(["core"]) as network:
        network.add_machines(MANY_PEERS - 1)
        reader, *others = network.peers.values()
        run_tick(reader)
        for peer in others:
            publish_current_heartbeat(peer, halted=False)
        sizes = []
        read = os.read
        share = Path(network.share).resolve()

        def read_and_count(descriptor: int, size: int) -> bytes:
            data = read(descriptor, size)
            if Path(f"/proc/self/fd/{descriptor}").resolve().is_relative_to(share):
                sizes.append(len(data))
            return data

        with patch("os.read", read_and_count):
            run_tick(reader)
    megabytes = sum(sizes) / 1e6
    print_verdict(
        f"reads of an idle tick among {MANY_PEERS} peers",
        f"at most {MAX_READ_MB} MB",
        f"{megabytes:.2f} MB in {len(sizes)} reads",
        0 < megabytes <= MAX_READ_MB,
    )


def _compare_tool_hooks(commands: _Commands, bare: Trial, rounds: int) -> None:
    """Time the hooks of tool calls that resemble the triggers of many insights."""
    commands.add_insights()
    output = "tests/test_cart.py::test_total PASSED [ 10%]\n" * 200
    error = f"{output}LookupError: supplier has no gate"
    check = {"command": "cd src && pytest tests/test_cart.py"}
    before = partial(commands.tool_hook, "PreToolUse")
    trials: dict[str, Trial] = {
        "reading a file": partial(before, "Read", {"file_path": "src/cart/models.py"}),
        "reading a file whose insight was already evaluated": partial(
            before, "Read", {"file_path": "src/app7/models.py"}
        ),
        "before a command": partial(before, "Bash", check),
        "after a success": partial(
            commands.tool_hook, "PostToolUse", "Bash", check, tool_response=output
        ),
        "after a failure": partial(
            commands.tool_hook, "PostToolUseFailure", "Bash", check, error=error
        ),
    }
    targets = [Target(name, at_most=TRIGGER_BOUND) for name in trials]
    compare(f"Tool hooks with {INSIGHTS:,} insights", BARE, {BARE: bare} | trials, targets, rounds)


def _add_results(peer: LocalPeer, repository: Path) -> None:
    """Let a scripted agent finish tasks in a new repository, and leave them unmerged."""
    repository.mkdir()
    (repository / ".peer.toml").write_text('check = "true"\n')
    run_git(repository, "init", "-q", "-b", "main")
    run_git(repository, "add", ".")
    run_git(repository, "commit", "-qm", "start")
    assert peer.folder is not None
    settings: dict[str, str | int] = {
        "engines.script": "sh -c 'echo new | tee file$$'",
        "work.slots": 1,
        "work.sandbox": "off",
    }
    update_settings(peer.folder, settings)
    worker = open_peer(peer.folder, peer.identity, home=peer.home)
    options = TaskOptions(engine="script", repo=str(repository))
    for number in range(TASKS_PER_STATE):
        add_task(worker, f"Add file {number}.", method="agent", options=options)
    run_merge_queues(worker)  # The baseline check comes first.
    run_slot(worker, 0, make_task_runner(0))
    run_merge_queues(worker)
    assert peer.home[TaskStore].count_by_state() == {"done": TASKS_PER_STATE}


def _make_large_repository(top: Path) -> None:
    """Create a working tree with many files, and with passwords in an environment file."""
    for number in range(LARGE_DIRECTORIES):
        directory = top / f"app{number // 50}" / f"package{number % 50}"
        directory.mkdir(parents=True)
        for index in range(10):
            (directory / f"module{index}.py").touch()
    (top / ".env").write_text("PORT=8080\nDB_PASSWORD=plum-Tree7\nCACHE=redis://:pear42@cache\n")
    run_git(top, "init", "-q")


def _add_tasks(peer: LocalPeer) -> None:
    """Add tasks that are done, failed, cancelled, waiting for an answer, and blocked by those."""

    def start(text: str) -> Task:
        add_task(peer, text, method="noop")
        with peer.home.transaction():
            task = peer.home[TaskStore].claim(0, peer.clock.wall_ms())
        assert task is not None
        return task

    for number in range(TASKS_PER_STATE):
        text = f"Fix the rounding of prices in module {number}."
        transitions.finish_attempt(peer, start(text), "Prices are now rounded once.")
        transitions.fail_attempt(peer, start(text), "the check failed", is_permanent=True)
        cancelled = start(text)
        with peer.home.transaction():
            transitions.apply_cancellation(peer, cancelled, "no longer needed")
        waiting = start(text)
        transitions.pause_for_answer(peer, waiting, "Round up or to even?")
        add_task(peer, text, method="noop", after=(waiting.id,))


class _Commands:
    """Trials that run this checkout's CLI on a network of five peers."""

    def __init__(self, network: Network) -> None:
        self._peers = network.peers
        self._unacknowledged = 0
        script = os.path.join(os.path.dirname(sys.executable), "peer")
        installed = os.access(script, os.X_OK)
        self._program = [script] if installed else [sys.executable, "-m", "peer"]
        self._folder = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
        self._environment = {
            **os.environ,
            "PEER_HOME": network.home,
            "PEER_NETWORK": network.share,
            # Cache bytecode as an installation does, but outside the checkout.
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONPYCACHEPREFIX": os.path.join(network.home, "compiled"),
        }
        self._large_repository = Path(network.home).with_name("large")
        _make_large_repository(self._large_repository)
        core = network.peers["core"]
        deliver(network.peers["scout"], core, make_notes(3))
        run_tick(core)  # This gives the inbox something to show.
        _add_results(network.peers["scout"], Path(network.home).with_name("repository"))
        _add_tasks(network.peers["scout"])
        self._project = os.path.join(network.home, "shop")
        os.makedirs(os.path.join(self._project, ".git"))
        with open(os.path.join(self._project, ".git", "HEAD"), "w") as file:
            file.write("ref: refs/heads/main\n")
        self._sessions = [
            register_session(network.peers[name], "claude", self._project, name, handle=name)
            for name in ("scout", "librarian")
        ]

    def time_process(self, command: Sequence[str], stdin: str = "", cwd: str = "") -> float:
        """Return the run time of a process in seconds, and raise if it fails."""

        def work() -> None:
            process = subprocess.run(
                command,
                cwd=cwd or self._folder,
                env=self._environment,
                input=stdin.encode(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
            )
            if process.returncode:
                raise RuntimeError(f"{' '.join(command)}: {process.stderr.decode().strip()}")

        return measure(work)

    def time_command(self, *arguments: str) -> float:
        return self.time_process([*self._program, *arguments])

    def hook(self) -> float:
        """Time the hook right after a tick, so that it does not start another one."""
        run_tick(self._peers["warden"])
        home = self._environment["PEER_HOME"]
        return self.time_command("hook", "PreToolUse", "--home", home, "--as", "warden")

    def edit_hook(self) -> float:
        """Time the hook for a session's edit of a new file."""
        scout = self._peers["scout"]
        run_tick(scout)
        assert self._sessions[0] is not None
        record_activity(scout, self._sessions[0].session_id, state="busy")
        path = os.path.join(self._project, "src", f"{scout.clock.wall_ms()}.py")
        arguments = {"file_path": path, "content": "pass\n" * 2_000}
        payload = {"session_id": "scout", "tool_name": "Write", "tool_input": arguments}
        options = ["--home", self._environment["PEER_HOME"], "--as", "scout"]
        command = [*self._program, "hook", "PreToolUse", *options]
        return self.time_process(command, json.dumps(payload))

    def add_insights(self) -> None:
        """Give one peer many insights, each of which cites a file and quotes an error."""
        peer = self._peers["warden"]
        with peer.home.transaction(durable=False):
            for number in range(INSIGHTS):
                text = f"On `LookupError: supplier has no gate{number}`, fix app{number}/models.py."
                head = ItemHead(author=peer.address, kind=Insight.kind, salt=f"{number:022}", at=0)
                peer.home.nodes.add(build_item(head, Insight(text=text)), ALL, (), 0)

    def tool_hook(self, event: str, tool: str, arguments: dict[str, str], **fields: str) -> float:
        run_tick(self._peers["warden"])
        call = {
            "session_id": "warden",
            "cwd": self._project,
            "tool_name": tool,
            "tool_input": arguments,
        }
        options = ["--home", self._environment["PEER_HOME"], "--as", "warden"]
        return self.time_process(
            [*self._program, "hook", event, *options], json.dumps(call | fields)
        )

    def send(self, text: str = "a line of text", cwd: str = "") -> float:
        if self._unacknowledged == MAX_UNACKNOWLEDGED:
            run_tick(self._peers["librarian"])
            self._unacknowledged = 0
        self._unacknowledged += 1
        command = [*self._program, "send", "--as", "smith", "librarian", text]
        return self.time_process(command, cwd=cwd)

    def send_from_large_repository(self) -> float:
        return self.send(REPORT, str(self._large_repository))

    def acknowledged_send(self) -> float:
        """Time a send that has to verify the receipt for the previous one."""
        deliver(self._peers["smith"], self._peers["librarian"], make_notes(1))
        run_tick(self._peers["librarian"])
        self._unacknowledged = 0
        return self.send()

    def idle_tick(self) -> float:
        """Time a tick after another one has processed all changes."""
        run_tick(self._peers["warden"])
        return self.time_command("tick", "--as", "warden", "--json")

    def busy_tick(self) -> float:
        deliver(self._peers["scout"], self._peers["core"], make_notes(1))
        for name in NAMES[1:]:
            run_tick(self._peers[name])
        return self.time_command("tick", "--as", "core", "--json")

    def status(self, name: str) -> float:
        """Time the status after a tick has read all heartbeats."""
        run_tick(self._peers[name])
        return self.time_command("status", "--as", name)

    def busy_status(self) -> float:
        """Time the status after every other peer has written a heartbeat."""
        for name in NAMES:
            if name != "scout":
                run_tick(self._peers[name])
        return self.time_command("status", "--as", "scout")

    def measure_peak_memory_mib(self) -> float:
        run_tick(self._peers["warden"])
        command = [*self._program, "tick", "--as", "warden", "--json"]
        process = subprocess.run(
            [sys.executable, "-c", _PEAK_MEMORY_SCRIPT, *command],
            cwd=self._folder,
            env=self._environment,
            capture_output=True,
            text=True,
            check=True,
        )
        unit = 1 if sys.platform == "darwin" else 1024  # macOS reports bytes and Linux KiB.
        return int(process.stdout) * unit / 2**20
