"""Keep a Windows process and all of its descendants in a Job Object.

Only the creator has a handle to the job, and Windows ends the job's processes when that handle is
closed, even if the creator is killed. No process may break away, because the shell of Git for
Windows would use that permission for every program that it starts.
"""

from __future__ import annotations

import ctypes
import sys
import time
import weakref
from ctypes import wintypes

CREATE_SUSPENDED = 0x4
_BASIC_ACCOUNTING_INFORMATION = 1
_EXTENDED_LIMIT_INFORMATION = 9
_LIMIT_KILL_ON_JOB_CLOSE = 0x2000
_PROCESS_ACCESS = 0x1 | 0x100 | 0x800  # TERMINATE, SET_QUOTA and SUSPEND_RESUME.
_EXIT_TIMEOUT_S = 5
_POLL_INTERVAL_S = 0.02


class _ExtendedLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION, with the unused fields grouped."""

    _fields_ = (
        ("time_limits", ctypes.c_int64 * 2),
        ("flags", wintypes.DWORD),
        ("working_set_limits", ctypes.c_size_t * 2),
        ("process_limit", wintypes.DWORD),
        ("affinity", ctypes.c_size_t),
        ("scheduling", wintypes.DWORD * 2),
        ("io_counters", ctypes.c_uint64 * 6),
        ("memory", ctypes.c_size_t * 4),
    )


class _Accounting(ctypes.Structure):
    """JOBOBJECT_BASIC_ACCOUNTING_INFORMATION, with the unused fields grouped."""

    _fields_ = (
        ("times", ctypes.c_int64 * 4),
        ("totals", wintypes.DWORD * 2),
        ("active_processes", wintypes.DWORD),
        ("terminated_processes", wintypes.DWORD),
    )


if sys.platform == "win32":
    _kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel32.CreateJobObjectW.restype = wintypes.HANDLE
    _kernel32.OpenProcess.restype = wintypes.HANDLE
    _ntdll = ctypes.WinDLL("ntdll")

    class JobObject:
        """A job whose processes are killed when this object is freed. Failures raise OSError."""

        def __init__(self) -> None:
            self._handle = wintypes.HANDLE(_require_success(_kernel32.CreateJobObjectW(None, None)))
            weakref.finalize(self, _kernel32.CloseHandle, self._handle)
            limits = _ExtendedLimits(flags=_LIMIT_KILL_ON_JOB_CLOSE)
            buffer = (ctypes.byref(limits), ctypes.sizeof(limits))
            _require_success(
                _kernel32.SetInformationJobObject(
                    self._handle, _EXTENDED_LIMIT_INFORMATION, *buffer
                )
            )

        def adopt_process(self, pid: int) -> None:
            """Add a child that was started with `CREATE_SUSPENDED` to the job, and resume it."""
            process = wintypes.HANDLE(
                _require_success(_kernel32.OpenProcess(_PROCESS_ACCESS, 0, pid))
            )
            try:
                _require_success(_kernel32.AssignProcessToJobObject(self._handle, process))
                # `subprocess` has closed the handle that ResumeThread would need.
                if status := _ntdll.NtResumeProcess(process):
                    raise ctypes.WinError(_ntdll.RtlNtStatusToDosError(status))
            finally:
                _kernel32.CloseHandle(process)

        def terminate(self) -> None:
            """End all processes and wait, because their open files cannot be deleted."""
            _require_success(_kernel32.TerminateJobObject(self._handle, 1))
            deadline_s = time.monotonic() + _EXIT_TIMEOUT_S
            while self._count_processes() and time.monotonic() < deadline_s:
                time.sleep(_POLL_INTERVAL_S)

        def _count_processes(self) -> int:
            accounting = _Accounting()
            buffer = (ctypes.byref(accounting), ctypes.sizeof(accounting), None)
            _require_success(
                _kernel32.QueryInformationJobObject(
                    self._handle, _BASIC_ACCOUNTING_INFORMATION, *buffer
                )
            )
            return int(accounting.active_processes)

    def _require_success(result: int | None) -> int:
        if not result:
            raise ctypes.WinError(ctypes.get_last_error())
        return result
