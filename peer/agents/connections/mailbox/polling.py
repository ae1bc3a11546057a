"""Turn the new mails of a watched folder into runs of its routine (MAIL-2, MAIL-9).

A poll first *queues* each new mail, of which it reads only the header, in the transaction that
moves the folder's cursor. It then fetches a few, with the senders taking turns. Each run commits
with its mail's id, so a poll may be killed or repeated at any point, and several may run at once.
The rest of a flood stays on the server.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from peer.agents.connections.approvals import clear_problem, report_problem
from peer.agents.connections.mail.store import MailStore, StoredMail
from peer.agents.connections.mail.threads import (
    find_open_request_id,
    find_parent,
    find_parent_by_subject,
    lacks_references,
    list_history,
    match_by_subject,
)
from peer.agents.connections.mailbox.account import FetchedMail, fetch_mail, open_session
from peer.agents.connections.mailbox.answers import end_answered_run, end_answered_work
from peer.agents.connections.mailbox.imap import FolderState, ImapSession, MailEntry
from peer.agents.connections.mailbox.login import LoginRejectedError
from peer.agents.connections.mailbox.parsing import NO_TEXT, parse_mail
from peer.agents.connections.mailbox.quotations import remove_known_quotation
from peer.agents.connections.mailbox.records import (
    copy_headers,
    format_mail,
    is_own_mail,
    place_mail,
)
from peer.agents.connections.mailbox.sending import file_copies
from peer.agents.connections.permissions import find_connection
from peer.agents.connections.secrets import mask_files, mask_secrets, mask_text
from peer.agents.connections.transport import LoginRequiredError, NotSentError, Reply, ReplyFile
from peer.agents.definition.config import Connection, Routine, load_agent_config
from peer.agents.routines.checks import MAX_POLL_DELAY_MS, get_event_folder
from peer.agents.routines.runs import add_mail_event
from peer.agents.routines.store import RoutineRun, RoutineStore, StoredRoutine
from peer.agents.turns.requests import add_origin
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import make_private_folder, write_private
from peer.home.text import one_line
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError, SomaError

POLL_INTERVAL_MS = 5_000  # A tick does not poll sooner after the last poll.
MAX_PENDING_MAILS = 20  # Of one routine, that are fetched and wait for their turns.
MAX_PENDING_PER_SENDER = 2
MAX_TEXT_CHARS = 20_000  # Of a mail in a briefing.
_OUTAGE_DELAY_MS = 60_000
_MAX_FETCH_FAILURES = 2  # After these, a mail is tried only now and then.
_REFETCH_DELAY_MS = 15 * 60_000
_MAX_NOTICE_CHARS = 2_000
_TITLE_CHARS = 120


class _NewMails(NamedTuple):
    """The queued records of a folder's new mails, and the cursor after them."""

    folder: str
    mails: list[StoredMail]
    cursor: list[int]
    is_renumbered: bool


def check_mail(agent: LocalPeer, routine: StoredRoutine) -> None:
    """Poll a routine's mailbox, and tell the owner once if that keeps failing."""
    connection = find_connection(agent, _get_definition(routine).mailbox)
    if connection is None:
        return
    key = state_keys.MAIL_POLL_AT[routine.name]
    was_scheduled = agent.home.state.has(key)
    try:
        with open_session(agent, connection) as session:
            poll_mailbox(agent, connection, session, routine.name)
    except HomeError:
        raise
    except SomaError as error:
        # A server answers a wrong password slowly, and the owner may have replaced it meanwhile.
        is_repaired = was_scheduled and not agent.home.state.has(key)
        if not is_repaired:
            _record_failure(agent, connection, routine, error)


def _record_failure(
    agent: LocalPeer, connection: Connection, routine: StoredRoutine, error: SomaError
) -> None:
    needs_owner = isinstance(error, LoginRejectedError | LoginRequiredError)
    # A server may lock an account after many wrong passwords.
    limit_ms = MAX_POLL_DELAY_MS if needs_owner else _OUTAGE_DELAY_MS
    delay_ms = min(POLL_INTERVAL_MS << min(routine.failures, 16), limit_ms)
    with agent.home.transaction(durable=False):
        agent.home[RoutineStore].update(routine.name, failures=routine.failures + 1)
        agent.home.state.put(
            state_keys.MAIL_POLL_AT[routine.name], agent.clock.wall_ms() + delay_ms
        )
    if needs_owner or routine.failures:  # A machine that has just woken may lack its network.
        problem = f"{mask_secrets(agent, error.problem)}, so new mail waits on the server"
        report_problem(agent, connection.name, SomaError(problem, error.remedy))


def _get_definition(routine: StoredRoutine) -> Routine:
    return Routine(name=routine.name, mail=routine.mail)


def poll_mailbox(
    agent: LocalPeer,
    connection: Connection,
    session: ImapSession,
    name: str,
    *,
    thread_ids: Collection[str] = (),
    delay_ms: int = POLL_INTERVAL_MS,
) -> int:
    """Store the new mails of a routine's folder and of Sent.

    Args:
        agent: The agent.
        connection: The routine's mailbox.
        session: A session with it.
        name: The routine.
        thread_ids: The `Message-ID` values whose answers are fetched even during a flood.
        delay_ms: The time for which no tick needs to poll again.

    Returns:
        The last UID of the watched folder that the poll has covered.

    Raises:
        SomaError: The server fails, or lacks the folder.
    """
    routine = agent.home[RoutineStore].find(name)
    if routine is None or _get_definition(routine).mailbox != connection.name:
        return 0
    folder = _get_definition(routine).mail_folder
    state = session.fetch_state(folder)  # After a list of the folders, Dovecot is slower at this.
    sent_folders = [
        _list_new_mails(connection, session, routine, each, session.fetch_state(each))
        for each in session.list_special_folders("sent")
        if each != folder
    ]
    answers = [mail for sent in sent_folders for mail in sent.mails]
    state = None if answers else state  # These may answer mails that are newer than it.
    new = _list_new_mails(connection, session, routine, folder, state)
    _save_cursor(agent, connection, routine, new, is_queued=True)
    backlog = _fetch_queued(agent, connection, session, routine, new, {*thread_ids}, answers)
    for sent in sent_folders:
        _store_manual_mails(agent, connection, session, sent)
        _save_cursor(agent, connection, routine, sent, is_queued=False)
    with suppress(SomaError):  # A full mailbox must not keep its mail from being read.
        file_copies(agent, connection, session)
    with agent.home.transaction(durable=False):
        end_answered_work(agent, connection)
        agent.home.state.put(state_keys.MAIL_POLL_AT[name], agent.clock.wall_ms() + delay_ms)
        agent.home.state.put(state_keys.MAIL_BACKLOG[name], backlog)
        if routine.failures:
            agent.home[RoutineStore].update(name, failures=0)
    clear_mail_problem(agent, connection)
    return new.cursor[1]


def clear_mail_problem(agent: LocalPeer, connection: Connection) -> None:
    """Record that a mailbox's IMAP server works, unless the polls of one of its folders fail."""
    failing = [routine for routine in agent.home[RoutineStore].list_checked() if routine.failures]
    if all(_get_definition(routine).mailbox != connection.name for routine in failing):
        clear_problem(agent, connection.name)


def _list_new_mails(
    connection: Connection,
    session: ImapSession,
    routine: StoredRoutine,
    folder: str,
    state: FolderState | None,
) -> _NewMails:
    """Return a folder's mails after the routine's cursor. Open it unless `state` shows none."""
    cursors = json.loads(routine.mail_cursors)
    validity, last_uid = cursors.get(f"{connection.account} {folder}", (None, 0))
    if state == (validity, last_uid + 1):
        return _NewMails(folder, [], [validity, last_uid], is_renumbered=False)
    state = session.select(folder)
    is_renumbered = validity != state.uidvalidity
    last_uid = 0 if is_renumbered else last_uid
    entries = []
    if state.uidnext - 1 > last_uid:
        # A server that has imported its mails again may also claim that all have just arrived.
        sent_since_ms = routine.mail_since if is_renumbered and cursors else 0
        entries = session.list_mails(
            after_uid=last_uid, since_ms=routine.mail_since, sent_since_ms=sent_since_ms
        )
    mails = []
    headers = session.fetch_headers([entry.uid for entry in entries])
    for uid, size, received_at in entries:
        mail = StoredMail(f"{connection.name}/{folder}/{uid}", connection.name, "queued")
        mail = mail._replace(folder=folder, uid=uid, size=size, received_at=received_at)
        mails.append(copy_headers(mail, parse_mail(headers.get(uid, b""))))
    last_uid = max(last_uid, state.uidnext - 1, *(entry.uid for entry in entries))
    return _NewMails(folder, mails, [state.uidvalidity, last_uid], is_renumbered)


def _save_cursor(
    agent: LocalPeer,
    connection: Connection,
    routine: StoredRoutine,
    new: _NewMails,
    *,
    is_queued: bool,
) -> None:
    key = f"{connection.account} {new.folder}"
    if json.loads(routine.mail_cursors).get(key) == new.cursor:
        return
    with agent.home.transaction():
        current = agent.home[RoutineStore].find(routine.name)
        if current is None or current.mail != routine.mail:
            return
        cursors = json.loads(current.mail_cursors) | {key: new.cursor}
        agent.home[RoutineStore].update(routine.name, mail_cursors=json.dumps(cursors))
        if is_queued and new.is_renumbered:
            agent.home[MailStore].delete_queued(connection.name, new.folder)
        for mail in new.mails if is_queued else ():
            agent.home[MailStore].save(mail._replace(subject=""))  # No secret is masked in it yet.


def _fetch_queued(
    agent: LocalPeer,
    connection: Connection,
    session: ImapSession,
    routine: StoredRoutine,
    new: _NewMails,
    thread_ids: set[str],
    answers: Sequence[StoredMail],
) -> int:
    """Fetch the queued mails of the watched folder for which there is room, and count the rest."""
    store = agent.home[MailStore]
    queued = store.list_queued(connection.name, new.folder)
    if not queued or session.select(new.folder).uidvalidity != new.cursor[0]:
        return len(queued)
    causes = agent.home[TurnStore].list_causes("pending")
    subjects = [cause.subject for cause in causes if cause.routine == routine.name]
    pending = Counter(
        mail.identify_writer(connection.forms) for mail in store.load_by_run(subjects).values()
    )
    answered_ids = _find_answered(session, queued, answers)
    backlog = urgent_count = 0
    for mail in _sort_by_turns(agent, connection, queued):
        is_in_thread = not thread_ids.isdisjoint(mail.parents.split())
        # A failure ends the poll, and no reply leaves without a complete one.
        is_due = not thread_ids and agent.clock.wall_ms() >= mail.stored_at + _REFETCH_DELAY_MS
        if mail.failures >= _MAX_FETCH_FAILURES and not (is_due or is_in_thread):
            continue
        is_full = pending.total() >= MAX_PENDING_MAILS
        writer = mail.identify_writer(connection.forms)
        if is_full or pending[writer] >= MAX_PENDING_PER_SENDER:
            is_urgent = is_in_thread and urgent_count < MAX_PENDING_PER_SENDER
            urgent_count += is_urgent
            if not (is_urgent or mail.id in answered_ids):
                backlog += 1
                continue
        try:
            fetched = fetch_mail(agent, connection, session, mail.folder, _get_entry(mail))
        except NotSentError:
            _record_fetch_failure(agent, routine.name, mail)
            raise
        pending[writer] += _store_mail(agent, connection, routine, mail, fetched)
    return backlog


def _find_answered(
    session: ImapSession, queued: Sequence[StoredMail], answers: Sequence[StoredMail]
) -> set[str]:
    """Return the ids of the selected folder's queued mails that new mails in Sent answer."""
    parents = {key for answer in answers for key in answer.parents.split()}
    found = [mail for mail in queued if mail.message_id in parents]
    unlinked = list(filter(lacks_references, answers))
    recipients = {address for answer in unlinked for address in answer.recipients.split()}
    if mails := [mail for mail in queued if not recipients.isdisjoint(mail.correspondents)]:
        headers = session.fetch_headers([mail.uid for mail in mails])  # The queue has no subjects.
        mails = [copy_headers(mail, parse_mail(headers.get(mail.uid, b""))) for mail in mails]
        found += filter(None, (match_by_subject(answer, mails) for answer in unlinked))
    return {mail.id for mail in found}


def _record_fetch_failure(agent: LocalPeer, name: str, mail: StoredMail) -> None:
    """Let the next polls take other mails first, and tell the owner once if it keeps failing."""
    failed = mail._replace(failures=mail.failures + 1, stored_at=agent.clock.wall_ms())
    with agent.home.transaction():
        agent.home[MailStore].save(failed)
        if failed.failures == _MAX_FETCH_FAILURES:
            _report_unreadable(agent, name, mail, "The server fails to deliver it.")


def _get_entry(mail: StoredMail) -> MailEntry:
    return MailEntry(mail.uid, mail.size, mail.received_at)


def _sort_by_turns(
    agent: LocalPeer, connection: Connection, queued: Sequence[StoredMail]
) -> list[StoredMail]:
    """Order mails by how many their senders have had before them within a day."""
    recent = agent.home[MailStore].list_recent(connection.name, agent.clock.wall_ms() - DAY_MS)
    counts = Counter(mail.identify_writer(connection.forms) for mail in recent if mail.is_incoming)
    ranks = {}
    for mail in queued:
        writer = mail.identify_writer(connection.forms)
        ranks[mail.id] = (mail.failures, counts[writer])
        counts[writer] += 1
    return sorted(queued, key=lambda mail: ranks[mail.id])


def _is_handled(agent: LocalPeer, mail_id: str) -> bool:
    known = agent.home[MailStore].find(mail_id)
    return known is not None and known.state != "found"


def _store_mail(
    agent: LocalPeer,
    connection: Connection,
    routine: StoredRoutine,
    queued: StoredMail,
    fetched: FetchedMail | None,
) -> bool:
    """Replace a queued mail by a run, unless it needs none, and return whether it has one now."""
    store = agent.home[MailStore]
    if (
        fetched is None
        or _is_handled(agent, fetched.record.id)
        or is_own_mail(agent, connection, fetched.parsed)
    ):
        with agent.home.transaction(durable=False):
            store.delete(queued.id)
        return False
    parsed = fetched.parsed
    mail, parent = place_mail(agent, connection, fetched.record._replace(state="received"), parsed)
    files = mask_files(agent, Reply("", files=[ReplyFile(*file) for file in parsed.attachments]))
    folder = _save_files(agent, routine, mail, files.files)
    request_id = find_open_request_id(agent, parent)
    earlier = [known.text for known in list_history(agent, request_id)]
    text = remove_known_quotation(parsed.text, earlier) if earlier else parsed.text
    notices = ["Its quotation of the thread is left out."] if text != parsed.text else []
    if text[MAX_TEXT_CHARS:]:
        notices.append("Its text is cut here. The tool `read` returns all of it.")
    text = text[:MAX_TEXT_CHARS]
    subject = f"{routine.name}/mail-{mail.id}"
    data = mask_text(agent, format_mail(parsed, text, [*notices, *files.notices])).encode()
    run = RoutineRun(subject, routine.name, routine.set_by, "mail", mail.received_at, data, folder)
    with agent.home.transaction():
        store.delete(queued.id)
        if _is_handled(agent, mail.id):
            return False
        request_id = _add_run(agent, routine, run, mail, find_open_request_id(agent, parent))
        mail = mail._replace(text=text, run=subject, request_id=request_id)
        thread = parent.thread if parent else mail.id
        store.save(mail._replace(thread=thread, stored_at=agent.clock.wall_ms()))
        if end_answered_run(agent, subject):
            return False
        is_only_subject = bool(parsed.subject) and parsed.notices == (NO_TEXT,)
        if fetched.is_too_large or not (parsed.text or parsed.attachments or is_only_subject):
            _report_unreadable(agent, routine.name, mail, parsed.notices[-1])
    return True


def _add_run(
    agent: LocalPeer, routine: StoredRoutine, run: RoutineRun, mail: StoredMail, joined_id: str
) -> str:
    """Store a mail's run and its origin in a request, or with "" in a new one; return that id."""
    request_id = add_mail_event(agent, routine, run, joined_id)
    # Any visitor can type another's address into a form, and all of its mails have one sender.
    is_identified = mail.sender and mail.correspondents == [mail.sender]
    origin = f"mail {mail.sender}" if is_identified else request_id
    if joined_id:
        add_origin(agent, request_id, origin)
    elif request := agent.home[TurnStore].find_request(request_id):
        agent.home[TurnStore].save_request(request._replace(origin=origin))
    return request_id


def _save_files(
    agent: LocalPeer, routine: StoredRoutine, mail: StoredMail, files: Sequence[ReplyFile]
) -> str:
    """Save a mail's attachments, and return the `folder` of its run."""
    folder = os.path.join(get_event_folder(routine.name), f"mail-{mail.id}")
    if agent.folder is None:  # A simulated agent has only its temporary working directory.
        folder = f"{load_agent_config(agent.home).directory}-{folder}"
    for file in files:
        make_private_folder(os.path.join(agent.folder or "", folder))
        write_private(os.path.join(agent.folder or "", folder, file.name), file.data)
    return folder if files else ""


def _report_unreadable(agent: LocalPeer, name: str, mail: StoredMail, reason: str) -> None:
    if routine := agent.home[RoutineStore].find(name):
        title = json.dumps(one_line(mail.title, _TITLE_CHARS), ensure_ascii=False)
        notice = f"{agent.name} cannot read all of the mail {title}. {reason} Open it yourself."
        notice = "\n".join(filter(None, [routine.notice[-_MAX_NOTICE_CHARS:], notice]))
        agent.home[RoutineStore].update(name, notice=notice)


def _store_manual_mails(
    agent: LocalPeer, connection: Connection, session: ImapSession, sent: _NewMails
) -> None:
    """Add the new mails in Sent that the owner has written to the threads that they answer."""
    store = agent.home[MailStore]
    for queued in sent.mails:
        parent = find_parent(agent, connection, queued, is_from_mailbox=True)
        parent = parent or find_parent_by_subject(agent, queued)
        if parent is None or (parent.state != "draft" and parent.message_id == queued.message_id):
            continue
        session.select(sent.folder)
        fetched = fetch_mail(agent, connection, session, sent.folder, _get_entry(queued))
        if fetched is None or is_own_mail(agent, connection, fetched.parsed):
            continue
        earlier = [known.text for known in list_history(agent, parent.request_id)]
        text = remove_known_quotation(fetched.parsed.text, earlier)[:MAX_TEXT_CHARS]
        mail = fetched.record._replace(state="manual", text=text, thread=parent.thread)
        mail = mail._replace(parents=mail.parents or parent.message_id)
        with agent.home.transaction():
            if (known := store.find(mail.id)) is None or not known.thread or known.state == "draft":
                now_ms = agent.clock.wall_ms()
                store.save(mail._replace(request_id=parent.request_id, stored_at=now_ms))
