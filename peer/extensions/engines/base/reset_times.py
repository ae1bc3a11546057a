"""Read the time at which a usage limit ends from a field, HTTP headers or an error message.

Every function returns Unix milliseconds, or 0 if the input names no time. The results are not
bounded: `peer.extensions.engines.selection.rate_limits` does that when it starts a cooldown.

General date libraries are not used, because they guess at any number in a message and do not know
durations such as `2h3m4.5s`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from functools import partial
from zoneinfo import ZoneInfo

from soma_protocol import DAY_MS, HOUR_MS

_compile = partial(re.compile, flags=re.IGNORECASE)
_MIN_EPOCH_S = 10**9  # A smaller number is a delay.
_MIN_EPOCH_MS = 10**12
_MAX_PHRASE_CHARS = 80
# A reset that has only just passed is due to a slow clock, and does not mean the next day or year.
_CLOCK_TOLERANCE = timedelta(minutes=10)
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": HOUR_MS, "d": DAY_MS, "w": 7 * DAY_MS}
_ZONE_HOURS = {"PST": -8, "PDT": -7, "MST": -7, "MDT": -6, "CDT": -5, "EST": -5, "EDT": -4}
_ZONE_HOURS |= {"BST": 1, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3, "JST": 9, "KST": 9}
_ZONE_HOURS |= {"MSK": 3, "SGT": 8, "HKT": 8, "AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13}
_NUMBER_WORDS = "one two three four five six seven eight nine ten eleven twelve".split()  # noqa: SIM905
_ZONE_NAMES = {"PT": "America/Los_Angeles", "ET": "America/New_York"}

# The words that introduce a reset time, including field names such as `resets_in_seconds`.
_CUE = _compile(
    r"(?:reset|retry(?! ?(?:limit|error))|again|until|wait|available|renew|refresh|resume"
    r"|regain access|cool.?down|\b(?:back|try|lifts|lifted|opens)(?= (?:at|in|on|after) ))"
    r"[a-z_-]{0,20}|\|(?=\d{10})"
)
_FIELD_VALUE = _compile(
    r"""^(?:\\?["']?\s?[:=]\s?\\?["']?| at | after |)(\d[\d.]*)(?!\s?[\w:/-]|\.\d)"""
)
_DURATION_PART = (
    r"(\d{1,12}(?:\.\d{1,12})?|an?(?= )) ?"
    r"(ms|milliseconds?|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?)(?![a-z])"
)
_DURATION = _compile(rf"(?<![\w.:])(?:{_DURATION_PART}(?:,? and |,? )?)+")
_ISO_DATE = _compile(r"\b(?P<year>\d{4})[-/](?P<month>\d\d?)[-/](?P<day>\d\d?)")
_MONTH = (
    r"(?P<month>jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?"
    r"|sep(?:t|tember)?|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)\b\.?"
)
_DAY = r"(?P<day>\d\d?)(?:st|nd|rd|th)?\b(?!:)"
_YEAR = r"(?:,? (?P<year>\d{4})\b)?"
_DATES = (
    _ISO_DATE,
    _compile(r"\b(?P<month>\d\d?)/(?P<day>\d\d?)/(?P<year>\d{4})\b"),
    _compile(r"\b(?P<day>\d\d?)\.(?P<month>\d\d?)\.(?P<year>\d{4})\b"),
    _compile(rf"(?<![\w:]){_DAY} {_MONTH}{_YEAR}"),
    _compile(rf"\b{_MONTH} {_DAY}{_YEAR}"),
)
_WEEKDAY = _compile(r"\b(mon|tue|wed|thu|fri|sat|sun)(?:s|rs?|(?:|s|nes|rs|ur)day)?\b")
_TIME = _compile(
    r"(?<![\d:.+-])(?P<hour>\d\d?)(?=:\d\d|\s?[ap]\.?m\b)(?::(?P<minute>\d\d))?"
    r"(?::(?P<second>\d\d)(?:\.\d+)?)?(?:\s?(?P<half>[ap])\.?m\b)?"
    r"|\b(?P<word>midnight|noon)\b"
)
_OFFSET = re.compile(
    r"^Z\b|(?:^ ?|(?<!/)\b(?:UTC|GMT))([+-])(\d\d?):?(\d\d)?\b|(?<!/)\b(?:UTC|GMT)\b"
)
_ZONE = re.compile(r"\b[A-Z][A-Za-z]+(?:/[A-Za-z_+\d-]+){1,2}|\b[A-Z]{2,4}\b")


def parse_reset_value(value: object, now_ms: int) -> int:
    """Return the time in a field or header whose whole value is a reset time.

    Args:
        value: Unix seconds or milliseconds, a delay in seconds, a duration, or a date.
        now_ms: The current Unix time in milliseconds.
    """
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        return 0
    try:
        number = float(value)
        if number >= _MIN_EPOCH_S:
            return round(number if number >= _MIN_EPOCH_MS else number * 1000)
        return now_ms + round(number * 1000) if number > 0 else 0
    except OverflowError:
        return 0
    except ValueError:
        return _parse_phrase(str(value)[:_MAX_PHRASE_CHARS], now_ms)


def parse_reset_headers(headers: Mapping[str, str], now_ms: int) -> int:
    """Return the reset time in the headers of an HTTP response that reports a limit.

    `Retry-After` has priority. Otherwise the result is the latest reset among the limits that are
    used up, or the earliest one if the headers do not tell which are.
    """
    values = {name.lower(): value for name, value in headers.items()}
    if reset_ms := parse_reset_value(values.get("retry-after"), now_ms):
        return reset_ms
    if reset_ms := parse_reset_value(f"{values.get('retry-after-ms')}ms", now_ms):
        return reset_ms
    resets = {
        name: reset_ms
        for name, value in values.items()
        if "ratelimit" in name and "reset" in name
        if (reset_ms := parse_reset_value(value, now_ms))
    }
    exhausted = [
        reset_ms
        for name, reset_ms in resets.items()
        if values.get(name.replace("reset", "remaining")) == "0"
    ]
    return max(exhausted) if exhausted else min(resets.values(), default=0)


def find_reset_time(text: str, now_ms: int) -> int:
    """Return the reset time that an error message or a JSON body names.

    A time without a zone is local. A time without a date, or a date without a year, is the next
    such time.
    """
    text = re.sub(r"[^\S\n]+", " ", text)  # Formatted times have no-break spaces.
    for cue in _CUE.finditer(text):
        phrase = text[cue.end() : cue.end() + _MAX_PHRASE_CHARS].partition("\n")[0]
        field = _FIELD_VALUE.match(phrase)
        value = field[1].rstrip(".") if field else ""
        if value and cue[0].lower().endswith(("_ms", "-ms")) and len(value) < len(str(now_ms)):
            value += "ms"
        if reset_ms := parse_reset_value(value, now_ms) or _parse_phrase(phrase, now_ms):
            return reset_ms
    return 0


def _parse_phrase(phrase: str, now_ms: int) -> int:
    """Return the time in the first sentence of a phrase, preferring a duration to a date."""
    phrase = re.split(r"(?<!\b[A-Z][a-z]{2})(?<![ap]\.m)\. (?=[A-Z])", phrase)[0]
    phrase = _rewrite_rare_forms(phrase)
    if duration := _DURATION.search(phrase):
        return now_ms + sum(
            round((float(count) if count[0].isdigit() else 1) * _UNITS_MS[_name_unit(unit)])
            for count, unit in re.findall(_DURATION_PART, duration[0].lower())
        )
    with suppress(OverflowError, OSError, ValueError):  # The date or time does not exist.
        return _parse_date_and_time(phrase, now_ms)
    return 0


def _rewrite_rare_forms(phrase: str) -> str:
    """Rewrite `in 1:30:00`, `PT2H`, `two hours` and `11.30pm` as the patterns expect them."""
    phrase = re.sub(r"^ in (\d+):(\d\d):(\d\d)\b", r" in \1h\2m\3s", phrase)
    phrase = re.sub(r"\bP(?:(\d+D)T?|T)(?=[\d\W]|$)(?<!\bPT(?!\d))", r"\1", phrase)
    phrase = re.sub(r"\b(\d\d?)\.(\d\d ?[ap]m)\b", r"\1:\2", phrase, flags=re.IGNORECASE)
    for number, word in enumerate(_NUMBER_WORDS, 1):
        phrase = re.sub(rf"\b{word}(?= )", str(number), phrase)
    return phrase.replace("half an hour", "30m")


def _name_unit(word: str) -> str:
    return "ms" if word.startswith(("ms", "milli")) else word[0]


def _parse_date_and_time(phrase: str, now_ms: int) -> int:
    clock = _TIME.search(phrase)
    zone = _parse_zone(phrase[clock.end() :] if clock else "")
    now = datetime.fromtimestamp(now_ms / 1000, zone)  # Without a zone, both sides are local.
    days = list(_list_named_days(phrase, now.date()))
    if not days and clock is None:
        return 0
    time_of_day = _parse_time_of_day(clock) if clock else time()
    candidates = [
        datetime.combine(day, time_of_day, zone)
        for day in days or [now.date() + timedelta(days=offset) for offset in (-1, 0, 1)]
    ]
    reset = next((time for time in candidates if time > now - _CLOCK_TOLERANCE), candidates[-1])
    return round(reset.timestamp() * 1000)


def _list_named_days(phrase: str, today: date) -> Iterator[date]:
    """Yield the days that a phrase may mean, earliest first."""
    if match := next(filter(None, (pattern.search(phrase) for pattern in _DATES)), None):
        name = match["month"][:3].lower()
        month = _MONTHS.index(name) + 1 if name in _MONTHS else int(name)
        day = int(match["day"])
        if month > 12:  # The locale puts the day first.
            day = month
            month = int(match["day"])
        if match["year"]:
            yield date(int(match["year"]), month, day)
            return
        # The nearest year is meant, so a date that has just passed stays in the past.
        year = today.year + round((today.month - month) / 12)
        yield date(year, month, day)
    elif match := _WEEKDAY.search(phrase):
        ahead = (_WEEKDAYS.index(match[1].lower()) - today.weekday()) % 7
        yield from (today + timedelta(days=ahead), today + timedelta(days=ahead + 7))
    elif "next month" in phrase.lower():
        yield (today.replace(day=1) + timedelta(days=31)).replace(day=1)
    elif "tomorrow" in phrase.lower():
        yield today + timedelta(days=1)


def _parse_time_of_day(clock: re.Match[str]) -> time:
    if clock["word"]:
        return time(12 if clock["word"].lower() == "noon" else 0)
    hour = int(clock["hour"])
    if clock["half"]:
        hour = hour % 12 + (12 if clock["half"].lower() == "p" else 0)
    return time(hour, int(clock["minute"] or 0), int(clock["second"] or 0))


def _parse_zone(text: str) -> tzinfo | None:
    """Return the time zone in the text that follows a time of day, or None for local time."""
    if match := _OFFSET.search(text):
        if not match[1]:
            return UTC
        offset = timedelta(hours=int(match[2]), minutes=int(match[3] or 0))
        return timezone(offset if match[1] == "+" else -offset)
    for name in _ZONE.findall(text):
        if name in _ZONE_HOURS:
            return timezone(timedelta(hours=_ZONE_HOURS[name]))
        if "/" in name or name in _ZONE_NAMES:
            with suppress(KeyError, OSError, ValueError):
                return ZoneInfo(_ZONE_NAMES.get(name, name))
    return None
