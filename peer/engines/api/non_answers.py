"""Recognize a reply that only imitates a tool call or copies its prompt (BRIEF-5).

A prompt has two kinds of lines. Its *frame* is this program's: the headings, the instructions, the
margins `|` and `>`, and the labels of records. Its *content* is what others wrote, behind a margin.
Content may well be the answer, as when a model relays a teammate's reply. So a reply is rejected
only if it has nothing new, and repeats the frame or the whole question.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from functools import cached_property
from itertools import pairwise

from peer.engines.api.history import Message, ToolCall
from peer.engines.api.reply_text import WRAPPER, parse_calls
from peer.engines.json_fields import get_text
from peer.engines.unparsed_calls import remove_margins
from peer.home.untrusted import UNTRUSTED_NOTICE
from peer.platform import exact_json

_MIN_QUESTION_WORDS = 4  # A greeting may be returned.
_CALL_SLACK_CHARS = 200  # For the margins and the indentation of a call in data.
_SENDING_TOOLS = (
    *("reply", "send", "send_message", "share_insight", "raise_alert"),
    *("finish", "ask_submitter", "add_routine"),
)
_QUOTED = re.compile(r"([|>])(?: (.*))?")
_HEADING = re.compile(r"^# (.+)$", re.MULTILINE)
_QUESTION = re.compile(r"^Question \w{8} from .*:\n((?:> .*\n?)+)", re.MULTILINE)
_RECORD_LABEL = re.compile(r"(?:Message |Reply |Sent \w+ )?[a-z2-7]{8} (?:from|to) [^:]+: ")
_BRACKETS = re.compile(r"[\[{<(]++/?(.*[^\]}>)/])/?[\]}>)]++\.?")
_CALL_LABEL = re.compile(r"(?i)(?:(?:tool|function|call)(?:s|ing|_call)?[\s:=.{]++)++")
_TOOL_TAG = re.compile(r"</?(?:tools?|tool_calls?)>")
_NAME = re.compile(r"`?(\w++)`?(?:$|\s*+[({]|\s++\w++\s*+[:=]|(?P<rest>.))")
_ESCAPE = re.compile(r"\\+(?:u([0-9a-fA-F]{4})|[nrt])")


class SentText:
    """The text that a model has been sent, with which its reply is compared."""

    def __init__(
        self,
        instructions: str,
        messages: Sequence[Message],
        tool_names: Collection[str],
        *,
        is_task: bool,
    ) -> None:
        self._prompts = [instructions, *(each.text for each in messages if each.role == "user")]
        self._results = [result for message in messages for result in message.results.values()]
        self._tool_names = tool_names
        self._is_task = is_task

    def is_stand_in(self, text: str) -> bool:
        """Return whether a text is only calls, or placeholders such as `{tool search_files}`."""
        lines = _split_lines(text)
        is_placeholder = bool(lines) and all(map(self._is_placeholder, lines))
        return is_placeholder or bool(parse_calls(text, self._tool_names))

    def is_copy(self, text: str, *, may_quote: bool = False) -> bool:
        """Return whether a text has only lines of the prompt, and shows a part of its frame.

        With `may_quote`, the margins alone do not count, because Markdown quotes in the same way.
        """
        lines = _split_lines(text)
        frame, content, bare_content = self._lines
        has_frame, is_all_marked = False, bool(lines) and not may_quote
        for line in lines:
            bare = _remove_decoration(line)
            # An earlier copy of the frame does not turn it into content, but headings are common.
            if line in content and (bare not in frame or line.startswith("#")):
                is_all_marked = False
            elif (bare in frame and (" " in bare or bare != line)) or self._is_placeholder(line):
                has_frame = True
            elif bare in bare_content or not bare:
                is_all_marked &= bool(bare) and line.startswith(("|", ">"))
            else:
                return False
        return has_frame or is_all_marked

    def remove_continuation(self, text: str) -> str:
        """Return a text without the further prompt that a model has written after its answer.

        That begins with the heading of the prompt's last section, or with another heading and a
        further line of the frame. A code block may show the prompt on purpose.
        """
        frame = self._lines[0]
        last_heading = _HEADING.findall(self._prompts[-1])[-1:]
        for match in _HEADING.finditer(text):
            following = _normalize(text[match.end() :].lstrip().partition("\n")[0])
            is_frame = match[1] in frame and " " in following and following.lstrip("# ") in frame
            is_code = text.count("```", 0, match.start()) % 2
            if (is_frame or [match[1]] == last_heading) and not is_code:
                return text[: match.start()].rstrip()
        return text

    def is_question(self, text: str) -> bool:
        """Return whether a text is the whole of a question that the model is to answer."""
        words = text.split()
        return len(words) >= _MIN_QUESTION_WORDS and any(
            words == remove_margins(question).split()
            for prompt in self._prompts
            for question in _QUESTION.findall(prompt)
        )

    def has_call(self, call: ToolCall, *, is_marked: bool) -> bool:
        """Return whether a call that the model wrote as text may be a copy of one in its data.

        Spacing, escapes and the order of keys do not matter. A request may spell out a call, so it
        counts as data only if the model's text has a margin (`is_marked`).
        """
        quoted = [
            "\n".join(line for line in prompt.splitlines() if is_marked or line.startswith("|"))
            for prompt in self._prompts
        ]
        arguments = _unescape(exact_json.dumps(call.arguments or {}))
        words = set(re.findall(r"\w+", arguments))
        reach = 2 * len(arguments) + _CALL_SLACK_CHARS
        pattern = re.compile(rf"\bname\W+{re.escape(call.name)}\b")
        for text in map(_unescape, (*quoted, *self._results)):
            for match in pattern.finditer(text):
                nearby = text[max(match.start() - reach, 0) : match.end() + reach]
                if {"arguments", *words} <= set(re.findall(r"\w+", nearby)):
                    return True
        return False

    def filter_draft(self, draft: str) -> str:
        """Return an unfinished reply, or "" for as long as it may become a copy or a stand-in."""
        finished, _, last = draft.rpartition("\n")
        if _split_lines(finished) and not self.is_copy(finished):
            return "" if remove_margins(finished).lstrip().startswith(("{", "<tool")) else draft
        last = last.strip()
        is_doubtful = last.startswith((*"|>#{[(`", "<tool")) or any(
            line.startswith(last) for line in self._lines[0]
        )
        return "" if is_doubtful else draft

    def _is_placeholder(self, line: str) -> bool:
        bare = _TOOL_TAG.sub("", remove_margins(line)).strip()
        is_marked = bare != line
        if (match := _BRACKETS.fullmatch(bare)) and "](" not in bare:
            bare, is_marked = match[1].strip(), True
        if not is_marked:  # A tool's bare name may be the answer.
            return False
        label = _CALL_LABEL.match(bare)
        name = _NAME.match(bare, label.end() if label else 0)
        if name and label and match and match[0].startswith("{"):  # Whatever the tool.
            return True
        if name is None or name[1] not in self._tool_names:
            return False
        return not name["rest"] or bool(label and match)

    @cached_property
    def _lines(self) -> tuple[set[str], set[str], set[str]]:
        """The lines of the frame, those of the content, and the latter without any decoration."""
        frame: set[str] = set()
        content: set[str] = set()
        for line, is_frame in self._classify_lines():
            if is_frame:
                frame.add(_remove_decoration(line))
            else:
                content.add(line)
        return frame - {""}, content, set(map(_remove_decoration, content))

    def _classify_lines(self) -> Iterator[tuple[str, bool]]:
        quotations = [result for result in self._results if result.startswith(UNTRUSTED_NOTICE)]
        # The user's own task is not quoted, so only the last line is known to be this program's.
        closing = "".join(self._prompts[1:2]).partition("\n\n")[2].splitlines()[-1:]
        for text in (*self._prompts, *quotations):
            for previous, line in pairwise(["", *text.splitlines()]):
                match = _QUOTED.fullmatch(line)
                if match is None or (self._is_task and line.endswith("|")):  # The user's table.
                    yield _normalize(line), not self._is_task or line in closing
                    continue
                quoted = _normalize(match[2] or "")
                # The first quoted line of a section names a record or a file.
                is_first = match[1] == "|" and previous.startswith("# ")
                yield quoted, is_first or bool(_RECORD_LABEL.match(quoted))


def list_sent_texts(call: ToolCall) -> list[str]:
    """Return the arguments of a call that reach a reader or a later briefing as a text."""
    if call.name.rpartition("__")[2] not in _SENDING_TOOLS:  # A mailbox's have a prefix.
        return []
    texts = (get_text(call.arguments, key) for key in ("text", "summary", "question"))
    return list(filter(None, texts))


def _split_lines(text: str) -> list[str]:
    """Return the lines of a text, except those with only margins, a fence or a template's tag."""
    return [
        line
        for line in map(_normalize, text.splitlines())
        if (bare := remove_margins(line)) and not WRAPPER.fullmatch(bare)
    ]


def _normalize(line: str) -> str:
    return " ".join(line.split())


def _remove_decoration(line: str) -> str:
    return remove_margins(line).lstrip("# ")


def _unescape(text: str) -> str:
    return _ESCAPE.sub(lambda match: chr(int(match[1], 16)) if match[1] else " ", text)
