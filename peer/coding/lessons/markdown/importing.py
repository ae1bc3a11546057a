"""Publish the sections of Markdown files as insights, and keep the two in step (IMPORT-1).

The home records which insight states each part of each section. An import compares that record
with the files, in one transaction:

- A text that is already published with the same scope and source path keeps its insight.
- A changed text supersedes the earlier one under the same heading.
- The insights of the remaining old texts are retracted.

An unreadable file, or a section with a secret, is reported and keeps its earlier insights. If a
charter's budget stops an import, the next one continues.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections import defaultdict, deque
from collections.abc import Iterator
from functools import cache

from peer.bus.delivery import key_state
from peer.bus.mail.knowledge_bodies import build_insight
from peer.bus.mail.publication import (
    flush_feed,
    queue_publication,
    withdraw_insight,
)
from peer.bus.mail.send import check_may_send
from peer.coding.lessons.markdown import files
from peer.coding.lessons.markdown.exporting import (
    GENERATOR,
)
from peer.coding.lessons.markdown.rule_scope import (
    Globs,
    build_triggers,
    derive_globs,
    find_rule_directory,
    merge_globs,
)
from peer.coding.lessons.markdown.sections import (
    Document,
    name_section,
    parse_document,
    split_section,
)
from peer.coding.lessons.storage.imports import (
    ImportedPart,
    ImportOptions,
    ImportStore,
)
from peer.engines.references import (
    is_file_name,
    list_references,
)
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository, identify_repository
from peer.home.secrets import SecretDetector
from peer.home.text import JsonModel, one_line
from peer.home.validation import convert_to_topic
from peer.knowledge.insights.scope import describe_repository
from peer.trust.audiences import describe_readers
from peer.trust.governance.refresh import read_local_documents
from soma_protocol import canonical, limits
from soma_protocol.errors import NotFoundError, SomaError, UsageError
from soma_protocol.messages import SOURCE_PATH_PATTERN, Insight, InsightSource, Restriction
from soma_protocol.records import record, replace
from soma_protocol.relay import LOCAL_TOPIC

_CONFIDENCE = 0.5
_RETRACTION_REASON = "it was removed from the file that it was imported from"

_NOT_FOLLOWED = "references are not followed; to share it, import it by its name"


@record
class ImportResult(JsonModel):
    """The changes that an import has made, or would make.

    Attributes:
        path: The absolute path of the file or directory.
        files: The files that were read.
        repositories: The repositories to which their insights apply. None stands for all.
        added: The number of new insights.
        superseded: The number of insights that replace an earlier version.
        retracted: The number of insights whose text is gone.
        unchanged: The number of insights that were already published.
        exported: The number of sections that were ignored because they came from an export.
        skipped: The files and sections that could not be imported.
        interrupted: The reason why some changes are not published yet, or None.
        left_out: The files that are only referenced with `@`, and so are not imported.
        scopes: For each repository and squad, a phrase that names it and the insights' readers.
        warnings: A sentence about each file whose encoding was guessed.
    """

    path: str
    files: tuple[str, ...] = ()
    repositories: tuple[str | None, ...] = ()
    added: int = 0
    superseded: int = 0
    retracted: int = 0
    unchanged: int = 0
    exported: int = 0
    skipped: tuple[SkippedText, ...] = ()
    interrupted: str | None = None
    left_out: tuple[SkippedText, ...] = ()
    scopes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def import_path(
    peer: LocalPeer, path: str, options: ImportOptions | None, *, is_dry_run: bool = False
) -> ImportResult:
    """Publish what has changed in a Markdown file or a directory since its last import.

    Agents may not do this, because they could publish any Markdown file that the user can read.

    Args:
        peer: The author of the insights.
        path: The file or directory. If it no longer exists, its insights are retracted.
        options: The scope and topics, or None for those that the path was last imported with.
        is_dry_run: Whether to count the changes without making them.

    Raises:
        NotFoundError: The path does not exist and was never imported.
        UsageError: It is a link, an agent's memory, or not Markdown.
        HumanNeededError: The caller is an agent, or the peer may not publish.
    """
    require_user(peer.caller, "import files")
    root = files.resolve_import_path(path)
    known = peer.home[ImportStore].list_paths()
    if root not in known and not os.path.exists(root):
        raise NotFoundError(f"{path} does not exist; name a Markdown file or a directory")
    options = options or _select_options(root, known)
    run = _PathImport(peer, root)
    run.read_files(known | {root: options})
    if is_dry_run:
        return run.publish_changes(is_dry_run=True)
    key_state.require_not_paused(peer)
    read_local_documents(peer)  # A halt that was signed on this machine applies at once.
    check_may_send(peer)
    with peer.home.transaction():
        result = run.publish_changes()
        peer.home[ImportStore].put_path(root, options)
    flush_feed(peer)
    return result


class _PathImport:
    """One import of a file or directory: `read_files`, and then `publish_changes`."""

    def __init__(self, peer: LocalPeer, path: str) -> None:
        """Prepare the import of a path, which is a result of `resolve_import_path`."""
        self._peer = peer
        self._path = path
        self._parts: dict[tuple[str, str], tuple[str, Insight]] = {}  # By file and digest.
        self._files: list[str] = []
        self._skipped: list[SkippedText] = []
        self._skipped_keys = set[tuple[str, str]]()
        self._left_out: list[SkippedText] = []
        self._warnings: list[str] = []
        self._exported_count = 0
        self._identify_directory = cache(_identify_directory)
        self._open_detector = cache(lambda *directories: SecretDetector(peer, directories))
        self._identify_root = cache(identify_repository)

    def read_files(self, options: dict[str, ImportOptions]) -> None:
        """Read and split the files, given the options of every imported path."""
        collection = DocumentCollection(self._path)
        self._skipped += collection.skipped
        self._warnings += collection.warnings
        self._left_out += collection.left_out.values()
        for file, document in collection.documents.items():
            try:
                globs = collection.find_globs(file)
                self._add_document(file, document, _select_options(file, options), globs)
                self._files.append(file)
            except UsageError as error:
                self._skipped.append(SkippedText(file, None, str(error)))

    def _add_document(
        self, file: str, document: Document, options: ImportOptions, globs: Globs
    ) -> None:
        sections = [section for section in document.sections if not section.is_exported]
        self._exported_count += len(document.sections) - len(sections)
        if not sections or document.fields.get("generator") == GENERATOR:
            return
        repository = options.repository
        # The user's general instructions apply everywhere, even if the home is a repository.
        if repository is None and not options.everywhere and not files.is_personal_path(file):
            repository = self._identify_directory(os.path.dirname(file))
        detector = self._open_detector(os.path.dirname(file), options.directory)
        tags = document.fields.get("topics") or document.fields.get("tags", "")
        topics = [convert_to_topic(tag) for tag in tags.split(",") if not detector.find(tag)]
        topics = list(dict.fromkeys(filter(None, [*options.topics, *topics])))
        # One topic is left for `local`, which is kept even if it comes last.
        topics = sorted(topics, key=lambda topic: topic != LOCAL_TOPIC)[: limits.topics_max - 1]
        # A successor inherits the audience of the insight that it supersedes.
        audience = (repository or "", options.squad or "", LOCAL_TOPIC in topics)
        source = self._describe_source(file, document, repository, detector)
        for section in sections:
            key = _hash_values(section.heading, *audience)
            secret = detector.find(f"{section.heading}\n{section.body}")
            if secret and not self._peer.caller.allows_secrets:
                heading = one_line(detector.mask(section.heading), 80)
                self._skipped.append(SkippedText(file, heading, f"it seems to contain {secret}"))
                self._skipped_keys.add((file, key))
                continue
            named = name_section(section, os.path.basename(file))
            for text in split_section(named):
                body = build_insight(
                    text, topics, _CONFIDENCE, repository=repository, squad=options.squad
                )
                body = replace(body, source=source, triggers=build_triggers(globs))
                origin = (source.path or "", source.is_agent_memory, "\n".join(globs))
                digest = _hash_values(text, *audience, *origin, *topics)
                self._parts.setdefault((file, digest), (key, body))
                source = replace(source, position=source.position + 1)

    def _describe_source(
        self, file: str, document: Document, repository: str | None, detector: SecretDetector
    ) -> InsightSource:
        """Return the source of a file's first insight.

        It identifies the file only if every clone of the insight's repository may have it.
        """
        if files.is_personal_path(file) or file.lower().endswith(".local.md"):
            return InsightSource()
        checkout = find_repository(os.path.dirname(file))
        if not (repository and checkout) or self._identify_root(checkout.root) != repository:
            return InsightSource()
        path = files.make_relative(file, checkout.root)
        if len(path) > limits.line_chars_max or not re.fullmatch(SOURCE_PATH_PATTERN, path):
            return InsightSource()
        # With the other sections, the digest would let a reader test guesses of a withheld secret.
        has_secret = any(detector.find(section.body) for section in document.sections)
        return InsightSource(path=path, digest=None if has_secret else document.digest)

    def publish_changes(self, *, is_dry_run: bool = False) -> ImportResult:
        """Queue the insights and retractions. Must be called inside a transaction.

        Args:
            is_dry_run: Whether to count the changes without making them.
        """
        counts = dict.fromkeys(("added", "superseded", "retracted", "unchanged"), 0)
        interrupted = None
        try:
            for change in self._apply_changes(is_dry_run):
                counts[change] += 1
        except SomaError as error:
            interrupted = str(error)
        result = ImportResult(
            path=self._path,
            files=tuple(self._files),
            repositories=tuple(dict.fromkeys(body.repository for _, body in self._parts.values())),
            exported=self._exported_count,
            skipped=tuple(self._skipped),
            interrupted=interrupted,
            left_out=tuple(self._left_out),
            scopes=tuple(self._describe_scopes()),
            warnings=tuple(self._warnings),
        )
        return replace(result, **counts)

    def _describe_scopes(self) -> Iterator[str]:
        scopes = dict.fromkeys((body.repository, body.squad) for _, body in self._parts.values())
        for repository, squad in scopes:
            restriction = Restriction(owner=self._peer.address, repository=repository, squad=squad)
            yield f"{describe_repository(repository)}; {describe_readers(self._peer, restriction)}"

    def _apply_changes(self, is_dry_run: bool) -> Iterator[str]:
        """Make each change, and yield its kind as the name of a field of `ImportResult`."""
        store = self._peer.home[ImportStore]
        stored = store.list_parts()
        stale = self._list_stale_parts(stored)
        stored_keys = {(part.file, part.digest) for part in stored}
        insight_ids = {part.digest: part.insight_id for part in stored}
        kept_digests = {digest for _, digest in self._parts}
        kept_digests |= {part.digest for part in {*stored} - {*stale}}
        obsolete = {part.digest: part for part in stale if part.digest not in kept_digests}
        predecessors: dict[tuple[str, str], deque[str]] = defaultdict(deque)
        for part in stale:
            predecessors[part.file, part.key].append(part.digest)
        counted_digests = set[str]()
        for (file, digest), (key, body) in self._parts.items():
            change = "unchanged"
            if digest not in insight_ids:
                candidates = predecessors[file, key]
                while candidates and candidates[0] not in obsolete:
                    candidates.popleft()
                previous = obsolete.pop(candidates[0]) if candidates else None
                change = "added" if previous is None else "superseded"
                insight_ids[digest] = "" if is_dry_run else self._publish(body, previous)
            if not is_dry_run and (file, digest) not in stored_keys:
                store.add_part(ImportedPart(file, digest, key, insight_ids[digest]))
            if digest not in counted_digests:
                counted_digests.add(digest)
                yield change
        for part in obsolete.values():
            if not is_dry_run:
                withdraw_insight(
                    self._peer, part.insight_id, _RETRACTION_REASON, is_automatic=False
                )
                store.delete_insight(part.insight_id)
            yield "retracted"
        if not is_dry_run:
            store.delete_parts(stale)

    def _list_stale_parts(self, stored: list[ImportedPart]) -> list[ImportedPart]:
        """Return the recorded parts of this import that the files no longer have."""
        unread_paths = [entry.file for entry in self._skipped if entry.section is None]
        # These files were named by the user, and a directory's listing leaves them out.
        unread_paths += [
            path
            for path in self._peer.home[ImportStore].list_paths().keys() - {self._path}
            if files.is_within(path, self._path)
            and not any(files.is_within(file, path) for file in self._files)
            and os.path.lexists(path)
        ]
        return [
            part
            for part in stored
            if files.is_within(part.file, self._path)
            and (part.file, part.digest) not in self._parts
            and (part.file, part.key) not in self._skipped_keys
            and not any(files.is_within(part.file, path) for path in unread_paths)
        ]

    def _publish(self, body: Insight, previous: ImportedPart | None) -> str:
        if previous is not None:
            body = replace(body, supersedes=(previous.insight_id,))
        insight_id = queue_publication(
            self._peer, body, is_automatic=False, detector=self._open_detector()
        )
        if previous is not None:
            self._peer.home[ImportStore].delete_insight(previous.insight_id)
        return insight_id


def _select_options(path: str, options: dict[str, ImportOptions]) -> ImportOptions:
    """Return the options of the nearest imported path that contains a path, or the defaults."""
    roots = [root for root in options if files.is_within(path, root)]
    return options[max(roots, key=len)] if roots else ImportOptions()


def _identify_directory(directory: str) -> str | None:
    """Return a directory's repository, or None if it is in none; raise if it has no identifier."""
    repository = find_repository(directory)
    if repository is None:
        return None
    identifier = identify_repository(repository.root)
    if identifier is None:
        raise UsageError("its repository has no origin and no commit; use --everywhere")
    return identifier


def _hash_values(*values: str | bool) -> str:
    return hashlib.sha256(canonical.encode(list(values))).hexdigest()[:32]


@record
class SkippedText(JsonModel):
    """A file, or one section of it, that was not imported. `reason` is a clause."""

    file: str
    section: str | None
    reason: str


class DocumentCollection:
    """The parsed documents of one import.

    Attributes:
        documents: The documents, by absolute path.
        skipped: The files that could not be read, whose earlier insights stay.
        left_out: The other files that they reference with `@`.
        warnings: A sentence about each file whose encoding was guessed.
    """

    def __init__(self, path: str) -> None:
        """Read all documents of a path, which is a result of `resolve_import_path`."""
        self._path = path
        self._find_repository = cache(find_repository)
        self._alias_globs: dict[str, list[str]] = {}
        listing = files.list_markdown_files(path)
        self.documents: dict[str, Document] = {}
        self.skipped = [SkippedText(name, None, why) for name, why in listing.unreadable.items()]
        self.left_out: dict[str, SkippedText] = {}
        self.warnings: list[str] = []
        self._listed = set(listing.files)
        for file in listing.files:
            target = os.path.realpath(file)
            # A rule file may be another name for a file, which then has its scope.
            if target != file and target in self._listed and self._is_rule(file):
                globs = derive_globs(self._locate(file), {})
                self._alias_globs.setdefault(target, []).extend(globs)
            else:
                self._read(file)

    def find_globs(self, file: str) -> Globs:
        """Return a document's scope."""
        own = derive_globs(self._locate(file), self.documents[file].fields)
        return own or merge_globs(self._alias_globs.get(file, ()))

    def _locate(self, file: str) -> str:
        """Return a file's path from the top of its repository, or else of the import."""
        if repository := self._find_repository(os.path.dirname(file)):
            return files.make_relative(file, repository.root)
        top = self._path if os.path.isdir(self._path) else os.path.dirname(self._path)
        return files.make_relative(file, top)

    def _is_rule(self, file: str) -> bool:
        return find_rule_directory(self._locate(file)) is not None

    def _read(self, file: str) -> None:
        try:
            decoded = files.read_markdown_file(file)
        except SomaError as error:
            self.skipped.append(SkippedText(file, None, str(error)))
            return
        if decoded.remark:
            self.warnings.append(f"{file}: {decoded.remark}; save it as UTF-8 to be sure")
        self.documents[file] = parse_document(decoded.text)
        if file == self._path or self._is_rule(file):
            for word in filter(is_file_name, list_references(decoded.text)):
                name = os.path.expanduser(word) if word.startswith("~/") else word
                target = os.path.normpath(os.path.join(os.path.dirname(file), name))
                if target not in self._listed:
                    self.left_out[target] = SkippedText(target, None, _NOT_FOLLOWED)
