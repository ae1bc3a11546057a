"""Tell a usage limit, a failed login or an outage from an ordinary failure of a task.

A status code decides where there is one. Wording is the fallback. An error of these kinds is
retried without limit, so the patterns match the phrases of providers and agent programs, and never
a single word such as "login", "quota" or "connection", which a task's own output may contain.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from http import HTTPStatus

from peer.extensions.engines.base.engine import EngineEvent, ErrorKind

MAX_CAUSE_LINES = 40  # A stack trace may follow an error.
MAX_MESSAGE_CHARS = 8_000
_MAX_NOTICE_CHARS = 300


def _compile_phrases(*alternatives: str) -> re.Pattern[str]:
    return re.compile("|".join(alternatives), re.IGNORECASE | re.MULTILINE)


_PERIOD = (
    r"(?:usage|rate|spend(?:ing)?|session|hour(?:ly)?|daily|weekly|monthly|credit|plan|billing"
    r"|subscription|account|concurrency)"
)
_LIMIT = r"(?:(?:request|message|token|prompt)s? )?(?:limits?|cap|allowance)"
_USED_UP = r"(?:exhausted|depleted|used up)"
_USAGE_LIMIT = _compile_phrases(
    r"\byou(?:.ve| have|.re| are)? (?:hit|reached|exceeded|exhausted|over"
    r"|used (?:up|all|100%)(?: of)?) (?:your|the|an?)\b"
    r"(?:(?!context|maximum|turn|length|size|output|file|step|recursion|\. ).){0,60}"
    r"\b(?:limits?|cap|quota|capacity|allowance|credits|usage)\b",
    rf"\b(?:{_PERIOD}|opus|sonnet|key)[ _-]?{_LIMIT} (?:\w+ ){{0,2}}"
    rf"(?:reached|exceeded|hit|{_USED_UP})\b",
    rf"\b(?:reached|exceed(?:ed|s)?|hit)\b[^.\n]{{0,50}}\b{_PERIOD} {_LIMIT}\b",
    r"\blimit reached\W+(?:resets|try again|contact)|^\W*limit reached\b",
    # Claude Code often changes its wording, but keeps this ending.
    r"[·∙•] resets \w",
    r"\b(?:limit|quota|usage|credits|allowance) (?:will )?(?:resets?|renews?) (?:at|in|on) \w",
    rf"\b(?:usage|credits?|balance) (?:\w+ ){{0,3}}(?:{_USED_UP}|insufficient|too low)\b",
    r"\b(?:no|not enough) (?:\w+ )?credits\b|\bno (?:usage|quota) (?:left|remaining)\b",
    r"\busage (?:allocation has been disabled|limit is set to \$0|(?:is )?not included in your)",
    r"\byour seat type doesn.t include\b|\bextra usage is required\b|\bmax(?:imum)? usage reached",
    r"\brequests? (?:was|were|is being) throttled\b|\blimiting requests\b|\brate exceeded\b",
    r"\btoo many (?:concurrent requests|tokens(?:, please wait| per))\b",
    r"(?:^|: )(?:usage|rate)[ _-]limit(?:ed\b|\W*(?:$|resets|retry|try|please))|\b429\W+rate.limit",
    r"\b(?:been|being|are|temporarily) rate[ -]limited\b",
    r"\b(?:rate_limit|usage_limit|billing_hard_limit)_(?:error|exceeded|reached)\b",
    r"(?:RateLimit|UsageLimit|Quota|Throttling)(?:Error|Exception)\b",
    r"\b(?:insufficient|out of|no more|requires more)[ _](?:\w+ )?(?:usage|credits?|quota)\b",
    r"\binsufficient[ _]balance\b|\bout of premium requests\b|\byou have no quota\b",
    r"\b(?:free )?usage exceeded\b|\bupgrade to plus\b",
    r"(?<!disk )\bquota[ _](?:\w+ ){0,2}(?:exceeded|reached|depleted|exhausted|used up)\b",
    r"\bresource(?:_| has been )exhausted\b",
    r"\btoo many requests\b|\bpayment required\b",
)
_LOGIN = _compile_phrases(
    r"\bnot (?:logged|signed) in\b|\bnot authenticated\b|\bfailed to authenticate\b",
    r"\b(?:please|must) (?:re-?)?(?:log ?in|sign in|authenticate)\b|\b(?:log ?|sign )in again\b",
    r"\brun \W?(?:/|[\w-]+ (?:auth )?)login\b|\bset an auth method\b",
    r"\b(?:invalid|incorrect|missing|expired|no)[ _](?:x-)?api[ _-]key\b",
    r"\bapi[ _-]key[ _](?:is )?(?:not valid|invalid|missing|expired|not set)\b",
    r"\bauthentication(?:_error|_failed|Error| required)\b|\bno auth credentials\b",
    r"\b(?:oauth|access|refresh|authentication) (?:token|session)\b.{0,30}"
    r"(?:expired|revoked|refresh|invalidated)",
    r"\berror\W+unauthorized\W*$|\b(?:401|internal error)\W+unauthorized\b",
    r"\btoken refresh failed\b|\b(?:login|your session) (?:has )?expired\b",
    r"\borganization (?:has been disabled|does not have access to claude)\b",
)
_OUTAGE = _compile_phrases(
    r"\boverloaded_error\b|(?<!is )\boverloaded\W*$|\b529 overloaded\b",
    r"\b(?:model|server|api|engine)s? (?:is|are) (?:\w+ )?overloaded",
    r"\bexperiencing high (?:demand|load)\b|\bis at capacity\b|\bno capacity available\b",
    r"\bstream disconnected\b|\bunable to connect to (?:the )?api\b|\bcannot connect to api\b",
    r"\bAPI(?:Connection|Timeout)Error\b|\berror sending request for url\b",
    r"\breconnecting\W+waiting for network\b",
    r"\bapi error\W+(?:connection error|request timed out|.{0,40}fetch failed)",
    r"\bapi error\W+(?:terminated|socket hang up)\b",
    r"(?:^|: )(?:connection error|request timed out|service unavailable)\W*$",
    r"\b50[234]\W+(?:bad gateway|service unavailable|gateway time-?out)\b",
)
_MODEL_LIMIT = _compile_phrases(
    r"\b(?:on|for) this model\b|\bswitch to another model\b|\b(?:opus|sonnet) (?:weekly )?limit\b"
)
_NOTICE_OPENING = _compile_phrases(r"(?:claude(?: ai)? |you.re |you are |sorry, |your |\d+-)?")
_NOTICE_CUE = _compile_phrases(r"^you\b|\b(?:resets?|try again|retry after|please)\b|\|\d{10}")
_LOST_SESSION = _compile_phrases(
    r"\bno conversation found with session id\b|\bno rollout found\b|\bthread/resume failed\b"
)
# Lines from a test run or a development tool, and errors that the program has retried by itself.
_UNRELATED = re.compile(
    r"\bFAIL(?:ED)?\b|\btest_|(?i:\bassert|\bexpected\b|\btests?\b(?!\S*[/.]\w)|\bretrying\b"
    r"|\b(?:curl|fatal|remote|docker|gh|psql|ssh): |\bnpm (?:err|error)\b|\bgithub api\b"
    r"|\bmcp server\b)|\b(?:Name|Import|ModuleNotFound|Reference|Syntax)Error\b"
)
# A phrase that a sentence mentions, as in `the "rate limit exceeded" banner`.
_MENTION = re.compile(r"""\b(?:the|an?) (["'`]).{1,80}?\1""", re.IGNORECASE)
_ERROR_LINE = _compile_phrases(r"error\b|\bfailed\b|\bfatal\b")
_STACK_FRAME = re.compile(r"\s+(?:at |\d+: |File \")|\W*$")
_STATUS = _compile_phrases(
    r"(?:\b(?:api error|unexpected status|last status|error code|returned (?:http|status))"
    r"|\brequest (?:rejected|failed with status(?: code)?)"
    r"|(?:^|: )(?:error|http(?: error| status)?|status(?: code)?))"
    r"\W{1,3}([45]\d\d)\b(?! (?:files|lines|errors|warnings|problems|rows|items|bytes)\b)"
)


def classify_status(status: object, message: str = "") -> ErrorKind:
    """Return the kind of error for a model API's HTTP status, or "" for an ordinary failure.

    Args:
        status: The status code. Any other value is ignored.
        message: The response's body. Some providers report an empty balance with status 400 or 403.
    """
    if status in (HTTPStatus.PAYMENT_REQUIRED, HTTPStatus.TOO_MANY_REQUESTS):
        return "usage_limit"
    if status == HTTPStatus.UNAUTHORIZED:
        return "login"
    if status == HTTPStatus.REQUEST_TIMEOUT or (isinstance(status, int) and 500 <= status < 600):
        return "outage"
    return _classify_wording(message) or ("login" if status == HTTPStatus.FORBIDDEN else "")


def classify_message(message: str) -> ErrorKind:
    """Return the kind of error for an agent program's message, or "" for an ordinary failure."""
    lines = message[:MAX_MESSAGE_CHARS].splitlines()
    message = "\n".join(line for line in lines if not _UNRELATED.search(line))
    message = _MENTION.sub("", message)
    status = _STATUS.search(message)
    return classify_status(status and int(status[1]), message)


def is_engine_notice(output: str) -> bool:
    """Return whether a program's whole output is a notice of a usage limit or a failed login.

    The output could also be an answer, so it is not enough that it contains a phrase. The phrase
    must be all of it, or open a single line that addresses the user or says when to come back.
    """
    text = re.sub(r"^\W+", "", output)
    if len(text) <= _MAX_NOTICE_CHARS and _USAGE_LIMIT.fullmatch(text.rstrip(".!")):
        return True
    if "\n" in text or len(text) > _MAX_NOTICE_CHARS or not _NOTICE_CUE.search(text):
        return False
    match = _USAGE_LIMIT.search(text) or _LOGIN.search(text)
    return match is not None and bool(_NOTICE_OPENING.fullmatch(text[: match.start()]))


def is_model_limit(event: EngineEvent) -> bool:
    """Return whether an error is a usage limit that leaves the engine's other models available."""
    if (event.error_kind or classify_message(event.error)) != "usage_limit":
        return False
    return event.is_model_limit or bool(_MODEL_LIMIT.search(event.error))


def is_lost_session(message: str) -> bool:
    """Return whether Claude Code or Codex says that the session to resume was never saved."""
    return bool(_LOST_SESSION.search(message))


def select_cause(output: Iterable[str]) -> str:
    """Return the part of a failed program's last lines that best explains the failure."""
    lines = [line.strip() for line in output if not _STACK_FRAME.match(line)]
    for index in reversed(range(len(lines))):
        if classify_message(lines[index]):
            return "\n".join(lines[index : index + 3])  # The reset time may follow.
    return next(filter(_ERROR_LINE.search, reversed(lines)), lines[-1] if lines else "")


def _classify_wording(message: str) -> ErrorKind:
    message = message[:MAX_MESSAGE_CHARS]
    if _USAGE_LIMIT.search(message):
        return "usage_limit"
    if _LOGIN.search(message):
        return "login"
    return "outage" if _OUTAGE.search(message) else ""
