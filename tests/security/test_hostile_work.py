"""What others wrote comes near the brain, git and a check; keys and rights stay where they are."""

from __future__ import annotations

import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from peer.core.http import HttpRequestError, post_json
from peer.core.settings_editor import update_settings
from peer.storage.task_options import TaskOptions
from peer.tasks import queue
from peer.tasks.bundles import parse_bundle
from peer.tasks.task_branch import open_branch
from peer.worker.attempt import format_attempt_id
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from soma_protocol.errors import SomaError
from soma_protocol.tasks import THINK
from tests.integrations.test_mcp_server import agent, play
from tests.integrations.test_mcp_task_tools import claimed, names, opened
from tests.support import homes
from tests.support.peer_cli import make_network
from tests.tasks.test_handover import git, repo
from tests.worker.test_api_agent import model

__all__ = ["repo"]


def test_who_thinks_adds_no_task_behind_the_back_of_the_brain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kay = make_network(tmp_path)
    with opened(kay, "core") as core:
        queue.add_task(core, "a new day began", method=THINK)
        monkeypatch.setenv("PEER_TASK", format_attempt_id(core, claimed(core)))

    async def look() -> None:
        async with agent(kay, "") as one:
            assert "add_task" not in await names(one)

    play(look)


@pytest.mark.parametrize("fault", ["no commit", "no files", "a folder .git"])
def test_a_bundle_that_lies_leaves_my_repository_sound(
    tmp_path: Path, repo: Path, fault: str
) -> None:
    """TEAM-10."""
    git(tmp_path, "clone", "-q", str(repo), "liar")

    def made(*words: str, given: str) -> bytes:
        return subprocess.check_output(["git", *words], cwd=tmp_path / "liar", input=given.encode())

    name = ".git" if ".git" in fault else "new"
    line = f"040000 tree {git(repo, 'rev-parse', 'HEAD:')}\t{name}\n"
    tree = made("mktree", given=line).decode().strip()
    commit = git(tmp_path / "liar", "commit-tree", tree, "-p", "HEAD", "-m", "mended")
    packed = f"{commit}\n" if fault == "no files" else f"{commit}\n{tree}\n"
    heads = "" if fault == "no commit" else f"{commit} HEAD\n"
    bundle = tmp_path / "bundle"
    pack = made("pack-objects", "-q", "--stdout", given=packed)
    bundle.write_bytes(f"# v2 git bundle\n{heads}\n".encode() + pack)
    with opened(make_network(tmp_path), "core") as core:
        task = queue.add_task(core, "mend it", options=TaskOptions(repo=str(repo)))
        with open_branch(core, task) as branch, pytest.raises(SomaError):
            branch.receive_result(parse_bundle(bundle.read_bytes()), "scout@lab")
    git(repo, "fsck", "--strict")


def test_a_check_of_what_others_wrote_finds_no_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-39: what it prints goes back to them, also out of a sandbox without a network."""
    kay = make_network(tmp_path)
    update_settings(str(kay.get_peer_dir("core")), {"work.wrap": "env", "telegram.token": "BOT"})
    for name in ("ANTHROPIC_API_KEY", "GITHUB_TOKEN", "BOT", "PEER_REPORT_URL", "JAVA_HOME"):
        monkeypatch.setenv(name, "https://copper")
    with opened(kay, "core") as core:
        queue.add_task(core, "mend it", options=TaskOptions(check="env | grep copper"))
        task = claimed(core)
        made = '{"by":"scout@lab"}'
        with core.home.transaction():
            homes.apply_task_event(core, task, "let go", 0, result="mended", made=made)
        run_slot(core, 0, make_task_runner(0))
        said = json.loads(homes.get_task(core, task.id).metadata_json)["check"]["said"]
    assert said == "JAVA_HOME=https://copper"


def test_a_key_follows_no_redirection() -> None:
    followed = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(302)
            self.send_header("Location", "/elsewhere")
            self.end_headers()

        def do_GET(self) -> None:
            followed.append(str(self.headers))
            self.send_error(404)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        with pytest.raises(HttpRequestError):
            post_json(f"http://127.0.0.1:{server.server_port}", {}, {"x-api-key": "copper"})
        server.shutdown()
    assert "copper" not in str(followed)


def test_a_refusal_that_repeats_the_key_is_told_without_it() -> None:
    """It stands in logs and reports, and goes to whose task it was."""
    said = {"error": "no /bot1:copper-token/send for sk-copper-key"}
    with (
        model(lambda _: (401, said)) as (url, _),
        pytest.raises(HttpRequestError, match="401") as fault,
    ):
        post_json(f"{url}/bot1:copper-token/send", {}, {"Authorization": "Bearer sk-copper-key"})
    assert "copper" not in str(fault.value)
