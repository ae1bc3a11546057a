"""Run the checks in servers.txt, and report each failure and each recovery once.

It calls no model. The alarm is a critical alert to the owner alone, so it passes quiet hours and
wakes no agent. Only `oncall` is then asked to explain it.
No message quotes a server, because a teammate would take its words for those of this script.
"""

import json
import os
import shutil
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError, URLError
from urllib.parse import quote, urlsplit
from urllib.request import HTTPCookieProcessor, Request, build_opener

from peer import Turn

EXPERT = "oncall"
TIMEOUT_S = 15
RETRY_DELAY_S = 5
MIN_CERTIFICATE_DAYS = 7
FULL_PERCENT = 90
RECOVERED_PERCENT = 88  # A disk that stays near the limit raises only one alarm.
MAX_PAGE_BYTES = 5_000_000
STATE = Path("state.json")


def turn(turn: Turn) -> str:
    """Report the changes in a routine's run, or answer a message with the result of each check."""
    owner = turn.briefing.reader
    if not owner or any(each.to == "all" and each.kind == "question" for each in turn.messages):
        return "UNKNOWN"  # A question to the whole team then goes to another agent.
    state = json.loads(STATE.read_text()) if STATE.exists() else {"failing": {}, "unsent": []}
    checks = read_checks()
    with ThreadPoolExecutor(32) as pool:
        results = pool.map(lambda check: confirm_problem(check, check in state["failing"]), checks)
        problems = dict(zip(checks, results))
    if any(cause.routine == "check" for cause in turn.briefing.causes):
        report_changes(turn, state, problems)
        if not any(message.sender == owner for message in turn.messages):
            return "NO_REPLY"
    return format_results(problems)


def read_checks():
    """Return the lines of servers.txt, and a check of each site's certificate."""
    lines = map(str.strip, Path("servers.txt").read_text(encoding="utf-8-sig").splitlines())
    checks = [line for line in lines if line and not line.startswith("#")]
    sites = [check.split()[0].split("/")[2] for check in checks if check.startswith("https://")]
    return list(dict.fromkeys([*checks, *(f"certificate {site}" for site in sites)]))


def format_results(problems):
    """Return a line for each check that has a result."""
    lines = [f"{check}: {text or 'ok'}" for check, text in problems.items() if text is not None]
    return "\n".join(lines) or "Nothing is checked; add a line to servers.txt."


def report_changes(turn, state, problems):
    """Send the news since the last run, and store the failures with the time of their start."""
    owner, now = turn.briefing.reader, f"{turn.now.astimezone():%d %b %H:%M}"
    failing = {check: since for check, since in state["failing"].items() if check in problems}
    alarms, recoveries = [], []
    for check, problem in problems.items():
        if problem and check not in failing:
            failing[check] = now
            alarms.append(f"FAILING {check}: {problem} ({now})")
        elif problem == "" and check in failing:
            recoveries.append(f"RECOVERED {check} (failed from {failing.pop(check)} to {now})")
    unsent = [entry for entry in state["unsent"] if not was_sent(turn, entry[1])]
    unsent += [[owner, "\n".join(lines)] for lines in (alarms, recoveries) if lines]
    if alarms and any(teammate.name == EXPERT for teammate in turn.briefing.team):
        request = f"Send {owner} a note with the likely cause of this, and the next steps:"
        unsent.append(
            [EXPERT, "\n".join([request, *alarms, "All checks:", format_results(problems)])]
        )
    if unsent or state["unsent"] or failing != state["failing"]:
        # The texts are stored first, so that the next run can send the rest after a kill.
        save_state(failing, unsent)
        for recipient, text in unsent:
            if text.startswith("FAILING"):
                turn.alert(text, "critical", to=recipient)
            else:
                turn.send(recipient, text)
        save_state(failing, [])
    for alert in turn.briefing.open_alerts:
        text = turn.read(alert.id)
        if not any(f"FAILING {check}: " in text for check in failing):
            turn.resolve_alert(alert.id)


def was_sent(turn, text):
    """Return whether one of the last turns has sent a text before it was interrupted."""
    items = [item for past in turn.briefing.recent_turns for item in past.sent]
    return any(item.kind in ("note", "alert") and turn.read(item.id) == text for item in items)


def save_state(failing, unsent):
    """Replace the state's file in one step."""
    with open(f"{STATE}.tmp", "w") as file:
        json.dump({"failing": failing, "unsent": unsent}, file, indent=1)
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, STATE)


def confirm_problem(check, was_failing):
    """Return a check's problem, "" if it passes, or None if unknown. A new one must show twice."""
    problem = find_problem(check, was_failing)
    if problem and not was_failing:
        time.sleep(RETRY_DELAY_S)
        return find_problem(check, was_failing)
    return problem


def find_problem(check, was_failing):
    """Run a check once."""
    target, _, argument = check.replace("\t", " ").partition(" ")
    try:
        if target == "disk":
            return check_disk(argument.strip(), RECOVERED_PERCENT if was_failing else FULL_PERCENT)
        if target == "certificate":
            return check_certificate(argument)
        if target.startswith(("http://", "https://")):
            return check_page(target, argument.strip())
        host, _, port = target.rpartition(":")
        socket.create_connection((host.strip("[]"), int(port)), TIMEOUT_S).close()
    except HTTPError as error:
        error.close()
        return f"HTTP error {error.code}"
    except (OSError, HTTPException) as error:
        cause = error.reason if isinstance(error, URLError) else error
        if isinstance(cause, TimeoutError):
            return f"no reply in {TIMEOUT_S} seconds"
        return getattr(cause, "strerror", None) or type(cause).__name__
    except (ValueError, OverflowError):
        return "this line of servers.txt is invalid; write https://HOST, HOST:PORT or disk FOLDER"
    return ""


def check_disk(folder, limit_percent):
    """Check the space on the disk that holds a folder."""
    usage = shutil.disk_usage(os.path.expanduser(folder))
    percent = 100 * usage.used // max(usage.used + usage.free, 1)
    return f"{percent} % full, {usage.free / 1e9:.1f} GB free" if percent >= limit_percent else ""


def check_page(url, words):
    """Check that a page loads in time, and has some words."""
    parts = urlsplit(url)
    url = parts._replace(netloc=parts.netloc.encode("idna").decode()).geturl()
    request = Request(quote(url, "%/:?#[]@!$&'()*+,;="), headers={"User-Agent": "peer-monitor"})
    deadline = time.monotonic() + TIMEOUT_S
    page = b""
    with build_opener(HTTPCookieProcessor).open(request, timeout=TIMEOUT_S) as response:
        while words and len(page) < MAX_PAGE_BYTES and (chunk := response.read1(65_536)):
            page += chunk
            if time.monotonic() > deadline:
                raise TimeoutError
    return "" if words in page.decode(errors="replace") else "the page lacks these words"


def check_certificate(site):
    """Check the expiry of a certificate. The check of its page reports any other failure."""
    url = urlsplit(f"https://{site}")
    context = ssl.create_default_context()
    try:
        with (
            socket.create_connection((url.hostname, url.port or 443), TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=url.hostname) as secure,
        ):
            expiry = ssl.cert_time_to_seconds(secure.getpeercert()["notAfter"])
    except OSError:
        return None
    if expiry - time.time() > MIN_CERTIFICATE_DAYS * 86_400:
        return ""
    return f"it expires on {time.strftime('%d %b', time.localtime(expiry))}"
