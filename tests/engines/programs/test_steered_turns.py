"""The owner writes, with a file, while a real program's turn waits for its model."""

from __future__ import annotations

import re
from contextlib import closing
from threading import Event

import pytest

from peer.agents.watch import AgentWatch, Step, describe_delivery
from peer.bus.mail.attachments import make_file_source
from peer.home.local_peer import open_peer
from peer.home.storage.paths import read_identity
from peer.interfaces.conversation import send_to_agent
from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import (
    for_each_engine,
    poll_running_command,
    shell_call,
    use_model,
)
from tests.support.engine_turns import NAME, TIMEOUT_S, EngineAgent
from tests.support.polling import pause, wait_until


@for_each_engine
@pytest.mark.parametrize("moment", ["working", "answering"])
def test_chat_message_steers_the_turn_or_has_the_next(
    account: AgentAccount, agent: str, moment: str
) -> None:
    """CAUSE-30, CAUSE-31, LIVE-3."""
    clerk = EngineAgent(account)
    is_waiting, is_sent = Event(), Event()
    steps: list[Step] = []

    def respond(request: ModelRequest) -> ModelResponse:
        if call := poll_running_command(request):
            return call
        if paths := re.findall(r"Attached file: (\S+order\.txt)", request.body):
            return "Changed." if "teapot" in request.body else shell_call(agent, f"cat {paths[0]}")
        if "echo begun" not in request.body:
            return shell_call(agent, "echo begun")
        is_waiting.set()
        is_sent.wait(TIMEOUT_S)
        has_work = moment == "working" and "echo more" not in request.body
        return shell_call(agent, "echo more") if has_work else "Ordered."

    def has_begun() -> bool:
        steps.extend(watch.poll().steps)
        return is_waiting.is_set() and any("echo begun" in step.text for step in steps)

    (account.base / "order.txt").write_text("teapot")
    folder = str(account.get_peer_dir("core"))
    with use_model(clerk, respond, "--engine", agent):
        host = open_peer(folder, read_identity(folder))
        with closing(host.home), AgentWatch(host, NAME) as watch:
            clerk.run("send", NAME, "Order a kettle.", "--kind", "question")
            clerk.run("tick")
            wait_until(has_begun, clerk.read_logs, timeout_s=TIMEOUT_S, interval_s=0.5)
            steers = agent != "codex"
            assert describe_delivery(host, NAME) == ("steers" if steers else "waits")
            files = [make_file_source(str(account.base / "order.txt"))]
            sent = send_to_agent(host, NAME, "Order this instead.", attachments=files)
            if steers:
                saved = account.get_peer_dir(NAME) / "turns/1/attachments" / sent.ids[0][:8]
                wait_until(lambda: (clerk.run("tick"), saved.exists())[1])
                pause(2, "no program says that it has queued its input")
            is_sent.set()
            clerk.wait_for_turn(0 if steers else 1)
            assert watch.poll().steered == (sent.ids if steers else ())
    clerk.run("tick")
    answers = [message["text"] for message in clerk.run("inbox")]
    assert len(answers) == len(clerk.list_turns()) == (1 if steers else 2), clerk.read_logs()
    # Gemini CLI forgets a cancelled prompt, so it finishes its work first.
    is_redirected = moment == "working" and agent not in ("codex", "gemini")
    assert " ".join(answers).split() == (
        ["Changed."] if is_redirected else ["Ordered.", "Changed."]
    )
