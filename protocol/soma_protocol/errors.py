"""The project's exceptions. The class identifies the cause and the command's exit code.

    SomaError                       1
    ├── RuleError                   1   input from another peer breaks a rule of SPEC.md
    ├── UsageError                  2   invalid input from the user
    │   └── SecretError                 an outgoing text contains a credential
    ├── NotFoundError               3   no such peer, item or document
    ├── TimedOutError               4   a wait timed out
    ├── ShareError                  5   the shared folder, or one file in it
    │   ├── ShareUnavailableError       missing, hung or I/O error
    │   ├── ShareFullError              out of space or quota
    │   ├── ShareDeniedError            no permission, or read-only
    │   ├── WrongShareError             no marker, or that of another network
    │   ├── MissingError                no such file or folder
    │   ├── OversizedError              larger than the size limit
    │   ├── MissingKeyError             this peer lacks the key for writing, or its own key
    │   ├── UndecryptableError          damaged ciphertext, or a plain file in its place
    │   │   └── UnknownKeyError         encrypted with a key that this peer lacks
    │   └── SpecialFileError            not a regular file: link, folder, FIFO, device
    ├── HumanNeededError            6   a person has to act
    └── HomeError                   1   the local home is unusable
        ├── MachineFaultError           the machine cannot work, whatever the task
        └── DamagedHomeError            its database is missing, empty or unreadable

`str(error)` is one line that states the problem and the fix. It is meant for display only: code
that needs a part of it reads the error's attributes. Programming errors are not part of this
hierarchy: they raise `ValueError`, `TypeError` or `AssertionError` and end the program.
"""

from __future__ import annotations


def _format_message(problem: str, remedy: str) -> str:
    return f"{problem}; {remedy}" if remedy else problem


class SomaError(Exception):
    """Base class of all expected errors.

    Attributes:
        problem: A description of the failure.
        remedy: Advice for the user, or "" if none was given separately. `peer doctor` and problems
            show it apart from the problem.
        exit_code: The command's exit status.
        field: The name of the parameter or form field whose value is at fault, if that is known.
    """

    exit_code = 1
    field = ""

    def __init__(self, problem: str, remedy: str = "") -> None:
        super().__init__(_format_message(problem, remedy))
        self.problem = problem
        self.remedy = remedy


class RuleError(SomaError):
    """Input from another peer breaks a protocol rule. It is quarantined and the tick continues.

    Attributes:
        rule: The id of the rule in SPEC.md, such as "PAGE-3".
        reason: A description of the violation.
        field_path: The keys and list indexes that lead to the invalid field, if there is one.
    """

    def __init__(self, rule: str, reason: str, field_path: tuple[str | int, ...] = ()) -> None:
        super().__init__(f"{rule}: {reason}")
        self.args = (rule, reason)  # Copying and pickling call the constructor with `args`.
        self.rule = rule
        self.reason = reason
        self.field_path = field_path

    def __str__(self) -> str:
        return self.problem

    @property
    def may_be_incomplete(self) -> bool:
        """Whether the input may be partly written, because it fails to parse or decrypt (PAGE-14).

        A badly encoded key or signature (CANON-7) does not count, since that document is complete.
        """
        return self.rule == "CRYPT-5" or (self.rule.startswith("CANON-") and self.rule != "CANON-7")


class UsageError(SomaError):
    """The user's input is invalid, such as an unknown option, a bad name or conflicting options."""

    exit_code = 2


class SecretError(UsageError):
    """An outgoing text contains a credential in a known format, so it was not sent."""


class NotFoundError(SomaError):
    """The requested peer, item or document does not exist."""

    exit_code = 3


class TimedOutError(SomaError):
    """A wait timed out. The awaited event may still happen."""

    exit_code = 4


class ShareError(SomaError):
    """An operation on the shared folder, or on a file in it, failed.

    Attributes:
        path: The affected path, if one was given. The message then starts with it.
        reason: The message without that path.
    """

    exit_code = 5

    def __init__(self, problem: str, remedy: str = "", *, path: str | None = None) -> None:
        super().__init__(problem if path is None else f"{path}: {problem}", remedy)
        self.path = path
        self.reason = _format_message(problem, remedy)


class ShareUnavailableError(ShareError):
    """The shared folder is missing, hung or returning I/O errors."""


class ShareFullError(ShareError):
    """The shared folder is out of space or quota."""


class ShareDeniedError(ShareError):
    """Access to the shared folder is denied, or it is mounted read-only."""


class WrongShareError(ShareError):
    """The folder has no `NETWORK.json`, or belongs to a different network."""


class MissingError(ShareError):
    """A file or folder does not exist in the shared folder."""


class OversizedError(ShareError):
    """A file in the shared folder exceeds the size limit, so none of it was returned."""


class SpecialFileError(ShareError):
    """A path in the shared folder has the wrong file type, such as a link, FIFO or device."""


class MissingKeyError(ShareError):
    """A file was not accessed, because a key is unavailable. The file is not to blame."""


class UndecryptableError(ShareError):
    """A private file in the shared folder cannot be decrypted.

    Attributes:
        data: The stored bytes.
        violation: The rule under which the file is quarantined.
    """

    def __init__(self, problem: str, path: str | None = None, data: bytes = b"") -> None:
        super().__init__(problem, path=path)
        self.data = data
        self.violation = RuleError("CRYPT-5", problem)


class UnknownKeyError(UndecryptableError):
    """A file names a key that this peer lacks. A later roster may provide it."""


# These errors concern the content of one file, not the drive.
INVALID_FILE_ERRORS = (OversizedError, SpecialFileError, UndecryptableError)


class HumanNeededError(SomaError):
    """The operation cannot continue until a person acts, for example to lift a halt."""

    exit_code = 6


class ExtensionError(SomaError):
    """An installed extension cannot be used."""


class HomeError(SomaError):
    """The peer's local storage is unusable because of a full disk, wrong ownership or damage."""


class MachineFaultError(HomeError):
    """The local machine cannot work, as with a full disk. No task or other peer is to blame.

    Attributes:
        fault: A clause that follows the machine's name. Other peers see it, so it has no path.
    """

    def __init__(self, fault: str, remedy: str = "") -> None:
        super().__init__(f"this machine {fault}", remedy)
        self.args = (fault, remedy)  # Copying and pickling call the constructor with `args`.
        self.fault = fault

    def __str__(self) -> str:
        return _format_message(self.problem, self.remedy)


class DamagedHomeError(HomeError):
    """The peer's database is missing, empty or unreadable. `peer member repair` salvages it."""
