"""Calls a function in the sandbox, and returns its result or raises an error for its failure.

One such call is a *job*. It usually runs in a fork of a *zygote*, a process within bubblewrap that
has imported the libraries already. Where namespaces cannot be nested, each job gets a *standalone*
bubblewrap. A *plain* job runs in an ordinary subprocess, without a sandbox. A job sends back its
log, its answer and its end as *frames*.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import json
import os
import pickle
import signal
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import (
    Any,
    NotRequired,
    TypedDict,
    TypeVar,
    TypeVarTuple,
    Unpack,
    get_type_hints,
    overload,
)

from tinymlaas.contract.errors import CompilerCrashed, Failure, MachineFault, one_line
from tinymlaas.contract.exit_status import is_killed_from_outside
from tinymlaas.sandbox import error_transfer, inside, seccomp
from tinymlaas.sandbox.frames import (
    ANSWER,
    END,
    ERROR,
    LOG,
    REFUSED,
    VALUE,
    ConnectionLost,
    JobRequest,
    receive,
    send_job_request,
    send_modules,
)
from tinymlaas.sandbox.namespace_rights import no_sandbox_error
from tinymlaas.sandbox.plain import PlainProcesses
from tinymlaas.sandbox.seccomp import Profile
from tinymlaas.sandbox.step_limits import DEFAULTS, VARIABLE, Limits, WorkKind
from tinymlaas.sandbox.zygotes import NoNesting, Settings, Zygotes, ZygoteSpec, start_standalone
from tinymlaas.system import fork_server, guardian
from tinymlaas.system.sandbox_choice import get_choice

_Args = TypeVarTuple("_Args")
_Result = TypeVar("_Result")
_NextFrame = Callable[[float], tuple[bytes, bytes]]  # takes a timeout; returns kind and payload
_PROFILES = {WorkKind.INSPECT: Profile.PARSE, WorkKind.REFERENCE: Profile.PARSE}
# Modules that functions of these steps import; the zygote imports them once for all jobs.
_LIBRARIES = {WorkKind.LINK: ("elftools.elf.elffile",)}
# These load users' objects and frameworks, or take much memory: a plain process ends with them.
_SINGLE_USE = (WorkKind.QUANTISE, WorkKind.COMPRESS)
_MIB = 1 << 20
# What libraries print when they abort for lack of memory.
_NO_MEMORY = (b"bad_alloc", b"out of memory", b"Cannot allocate memory", b"RESOURCE_EXHAUSTED")
_FIRST_WINDOWS_FAULT = 0xC0000000  # exit statuses from here on are its counterpart of signals
BUBBLEWRAP = "bubblewrap"
NONE = "none"
# Why a job was stopped: a limit, a signal, an exception, or a fault of the sandbox.
REASONS = ("memory", "processes", "threads", "answer", "time", "cpu", "signal", "crash", "sandbox")
_CRASHES = ("signal", "crash")
# In the other steps, a crash is that of a model's reader or of the reference.
_STEPS_OF_A_MODULE = (WorkKind.ESTIMATE, WorkKind.COMPILE, WorkKind.LINK, WorkKind.SIMULATE)
_on_stop: list[Callable[[WorkKind, str], None]] = []
_zygotes = Zygotes()
atexit.register(_zygotes.close)
_plain = PlainProcesses()


def configure(settings: Settings) -> None:
    """Set the sandbox's limits and mode for all jobs that this process starts."""
    _zygotes.configure(settings)


def settings() -> Settings:
    """Return the sandbox's limits and mode for the jobs that this thread starts."""
    process_settings = _zygotes.settings
    is_sandbox_wanted = get_choice()
    if is_sandbox_wanted is None or process_settings.bare:
        return process_settings
    return replace(process_settings, unsafe=not is_sandbox_wanted, plain=not is_sandbox_wanted)


def on_stop(callback: Callable[[WorkKind, str], None]) -> None:
    """Register a callback for when a sandbox job is stopped, by a limit or a crash.

    It receives the kind of work and one of `REASONS`, on the thread that started the job.
    """
    _on_stop[:] = [callback]


def sandbox_kind() -> str:
    """Return the kind of sandbox that jobs of this process use, for reports and provenance."""
    return NONE if settings().unsafe else BUBBLEWRAP


def forks_jobs() -> bool:
    """Return whether sandbox jobs are forked from a preloaded process (a zygote).

    This becomes False once a job has shown that each one needs its own bubblewrap on this machine.
    """
    return _zygotes.can_nest_namespaces


def settings_for_child() -> Settings:
    """Return sandbox settings that let a child process reuse our fork servers (zygotes)."""
    return _zygotes.settings_for_child()


def start_fork_server(*, preload: Sequence[str] = (), readable: Sequence[Path] = ()) -> None:
    """Start the sandbox's fork server (zygote) for these modules and folders, unless it runs.

    Raises:
        Failure: there is no sandbox.
    """
    if not settings().plain:
        _zygotes.ensure_running(ZygoteSpec(tuple(preload), tuple(readable)))


def preload_modules(modules: Sequence[str]) -> None:
    """Ask the sandbox's default fork server to import `modules` for later jobs, without waiting.

    Raises:
        Failure: there is no sandbox.
    """
    if settings().plain:
        _plain.preload(modules)
        return
    with contextlib.suppress(NoNesting, OSError), _zygotes.connect(ZygoteSpec())[0] as connection:
        send_modules(connection, modules)


def stop_fork_servers() -> None:
    """Kill this process's fork servers (zygotes) with their jobs; later jobs get new ones."""
    _zygotes.stop_all()


def check(seconds: float | None = None) -> None:
    """Run an empty job for at most `seconds`, to check that the sandbox works.

    Raises:
        Failure: there is no sandbox here; says why.
    """
    call(inside.empty_job, step=WorkKind.LINK, what="a test of the sandbox", seconds=seconds)


class JobOptions(TypedDict):
    """The keyword options of a sandboxed call: its limits, log, visible folders and imports."""

    step: WorkKind  # selects the limits
    what: str  # the step's name for error messages
    log: NotRequired[Path]  # file for the job's output
    seconds: NotRequired[float | None]  # wall-clock limit, if less than the step's
    min_seconds: NotRequired[float]  # raises the step's default limits on time to this
    files: NotRequired[int | None]  # bytes of files, in place of the step's default limit
    readable: NotRequired[Sequence[Path]]  # folders that are visible to the job
    preload: NotRequired[Sequence[str]]  # heavy modules; jobs with the same ones share a zygote
    imports: NotRequired[Sequence[str]]  # lighter ones, imported before the first such job
    hears: NotRequired[Callable[[bytes], None]]  # is given the job's output as it comes


@overload
def call(
    function: Callable[[*_Args], _Result], *args: *_Args, **job: Unpack[JobOptions]
) -> _Result: ...
@overload
def call(function: str, *args: Any, returns: Any, **job: Unpack[JobOptions]) -> Any: ...
def call(  # type: ignore[misc]  # mypy does not match `*_Args` with `*args: Any`
    function: Callable[..., Any] | str, *args: Any, returns: Any = None, **job: Unpack[JobOptions]
) -> Any:
    """Call `function` with the picklable `args` in the sandbox, and return its result.

    The job imports `function` by its name and runs it in an empty folder. So it is defined at the
    top level of a module, which must import heavy libraries only on use. Its annotated return type
    says how the answer is decoded (see `decoder`). A function that this process cannot import is
    given as ``package.module:name``, with the type that it `returns`.

    Raises:
        TinymlaasError: raised by the function itself (see `error_transfer`).
        CompilerCrashed: any other exception, a crash, a limit, or an invalid answer.
        MachineFault: the job or its sandbox was killed from outside.
        Failure: there is no sandbox.
    """
    if not isinstance(function, str):
        function, returns = import_name_and_return_type(function)
    step = job["step"]
    job_name = job["what"]
    log = job.get("log", Path(os.devnull))
    job_settings = settings()
    limits = _adjust_limits(job_settings.limits[step], job)
    seccomp_filter = (
        b"" if job_settings.unsafe else seccomp.compile_filter(_PROFILES.get(step, Profile.TOOLS))
    )
    zygote_spec = ZygoteSpec(tuple(job.get("preload", ())), tuple(job.get("readable", ())))
    modules = (function.partition(":")[0], *job.get("imports", ()), *_LIBRARIES.get(step, ()))

    def pickle_request() -> JobRequest:
        """Pickle the arguments. They may hold a model, so the copy is kept only to be sent."""
        arguments = pickle.dumps(args, pickle.HIGHEST_PROTOCOL)
        return JobRequest(function, limits, seccomp_filter, arguments)

    def read_answer(next_frame: _NextFrame) -> bytearray | None:
        with fork_server.log_path(log).open("ab") as sink:
            return _JobReader(job_name, step, limits, sink, job.get("hears")).read_answer(
                next_frame
            )

    if job_settings.plain:
        reuse = not zygote_spec.preload and step not in _SINGLE_USE
        with _plain.borrow(
            (*zygote_spec.preload, *modules), zygote_spec.readable, reuse=reuse
        ) as process:
            process.send(pickle_request())
            if (answer := read_answer(process.receive)) is None:
                raise MachineFault(
                    f"{job_name} was stopped: its process was killed. Check the machine's load and "
                    "free memory, and try again"
                )
        return _decode_answer(answer, returns, job_name)

    def converse(connection: socket.socket) -> bytearray | None:
        """Send the job over `connection`; return its answer, or None if the connection broke."""
        connection.settimeout(limits.seconds)
        with connection, _close_on_cancel(connection):
            with contextlib.suppress(OSError):  # the answer says what went wrong
                send_modules(connection, modules)
                send_job_request(connection, pickle_request())
            return read_answer(functools.partial(receive, connection))

    try:
        answer, failure = _run_in_fork(zygote_spec, converse)
    except NoNesting:
        with start_standalone(zygote_spec, limits) as (connection, reason):
            answer = converse(connection)
            failure = reason() if answer is None else None
    if answer is None:
        raise failure or MachineFault(
            f"{job_name} was stopped: its sandbox was killed. Check the machine's load and free "
            "memory, and try again"
        )
    return _decode_answer(answer, returns, job_name)


def _adjust_limits(limits: Limits, job: JobOptions) -> Limits:
    """Return the step's `limits` as `job` asks; none that the user has set is raised."""
    defaults = DEFAULTS[job["step"]]
    min_seconds = int(job.get("min_seconds", 0))
    if limits.seconds == defaults.seconds:
        limits = replace(limits, seconds=max(limits.seconds, min_seconds))
    if limits.cpu == defaults.cpu:
        limits = replace(limits, cpu=max(limits.cpu, min_seconds))
    if (seconds := job.get("seconds")) is not None:
        limits = replace(limits, seconds=min(int(seconds) or 1, limits.seconds))
    if (files := job.get("files")) and limits.files == defaults.files:
        limits = replace(limits, files=files)
    return limits


@functools.cache
def import_name_and_return_type(function: Callable[..., Any]) -> tuple[str, Any]:
    """Return a function's ``module:name``, by which the sandbox imports it, and its return type."""
    if not function.__qualname__.isidentifier():
        raise TypeError(f"{function.__qualname__} is not at the top level of its module")
    # Only this annotation: those of arguments may name types that are imported for mypy alone.
    result = SimpleNamespace(__annotations__={"return": function.__annotations__["return"]})
    returns = get_type_hints(result, function.__globals__)["return"]
    return f"{function.__module__}:{function.__qualname__}", returns


def _run_in_fork(
    base: ZygoteSpec, converse: Callable[[socket.socket], bytearray | None]
) -> tuple[bytearray | None, Failure | None]:
    """Run a job in a fork of the sandbox's zygote; return its answer, or the failure if known.

    Raises:
        NoNesting: the job has not begun, and no zygote can run it.
    """
    connection, zygote = _zygotes.connect(base)
    answer = converse(connection)
    if answer is not None or zygote is None or guardian.was_killed():
        return answer, None
    if zygote.failed_to_nest:
        raise NoNesting
    return None, zygote.unavailable_error() if zygote.has_died() else None


@contextlib.contextmanager
def _close_on_cancel(connection: socket.socket) -> Iterator[None]:
    """Close a sandbox job's connection, which ends the job, if the enclosing task is killed."""

    def hang_up() -> None:
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)

    with guardian.on_task_killed(hang_up):
        if guardian.was_killed():  # before this job had begun
            hang_up()
        yield


@dataclass
class _JobReader:
    """Reads a sandbox job's log output and answer until the job ends."""

    what: str
    step: WorkKind
    limits: Limits
    sink: Any
    hears: Callable[[bytes], None] | None = None

    def read_answer(self, next_frame: _NextFrame) -> bytearray | None:
        """Return the sandbox job's encoded answer, or None if the connection broke.

        Raises:
            CompilerCrashed: there is no answer; says why.
        """
        answer = bytearray()
        deadline = time.monotonic() + self.limits.seconds
        log_tail = b""
        log_bytes = 0
        while (seconds_left := deadline - time.monotonic()) > 0:
            try:
                kind, data = next_frame(seconds_left)
            except TimeoutError:
                break
            except ConnectionLost:
                return None
            if kind == LOG and (log_bytes := log_bytes + len(data)) <= self.limits.log:
                self.sink.write(data)
                self.sink.flush()
                log_tail = (log_tail + data)[-2048:]
                if self.hears is not None:
                    self.hears(data)
            elif kind == REFUSED:
                self._log_denied_syscall(data)
            elif kind == ANSWER and len(answer) + len(data) <= self.limits.answer:
                answer += data
            elif kind == END:
                self._check_normal_exit(data, log_tail)
                return answer
            else:
                raise self._report_stop("sandbox", ": its sandbox sent an invalid message")
        raise self._report_stop(
            "time", f" took longer than {self.limits.seconds} s and was stopped"
        )

    def _report_stop(self, reason: str, detail: str) -> CompilerCrashed:
        """Notify the `on_stop` callback that the sandbox job was stopped, and return the error."""
        for callback in _on_stop:
            callback(self.step, reason)
        error = CompilerCrashed(f"{self.what}{detail}")
        error.is_defect = reason in _CRASHES and self.step in _STEPS_OF_A_MODULE
        error.by_signal = reason == "signal"
        return error

    def _log_denied_syscall(self, data: bytes) -> None:
        number = int(data) if data.isdigit() and len(data) < 6 else -1
        line = f"sandbox: {self.what}: system call {seccomp.syscall_name(number)} refused\n"
        self.sink.write(line.encode())
        self.sink.flush()

    def _check_normal_exit(self, data: bytes, log_tail: bytes) -> None:
        """Raise an error unless the sandbox job's final message reports a normal exit."""
        try:
            ending = json.loads(data)
            reason, status = ending.get("reason"), ending.get("status")
        except (ValueError, AttributeError, RecursionError):
            reason = "unreadable"
            status = None
        if reason == "setup":
            text = one_line(str(ending.get("said")))[:200]
            raise no_sandbox_error(
                f"{text}; docs/concepts/security-model.md#requirements says what it needs"
            )
        if reason is not None:
            # Too many files are reported as "memory", and an unknown reason as "sandbox".
            stop_reason = (
                reason if reason in REASONS else "memory" if reason == "files" else "sandbox"
            )
            raise self._report_stop(stop_reason, f" {self._limit_exceeded_message(reason)}")
        if status == 0:
            return
        # A negative status is the number of the signal that has killed the job.
        if isinstance(status, int) and status < 0:
            if -status == signal.SIGABRT and any(phrase in log_tail for phrase in _NO_MEMORY):
                raise self._report_stop("memory", f" {self._limit_exceeded_message('memory')}")
            stop_reason = "cpu" if -status == signal.SIGXCPU else "signal"
            last_line = (
                f": {_last_line(log_tail)}" if -status == signal.SIGABRT and log_tail else ""
            )
            error = self._report_stop(
                stop_reason, f" {_describe_kill_signal(-status, self.limits)}{last_line}"
            )
            raise MachineFault(str(error)) if is_killed_from_outside(status) else error
        if isinstance(status, int) and status >= _FIRST_WINDOWS_FAULT:
            raise self._report_stop("signal", f" was killed by Windows' exception 0x{status:08X}")
        raise self._report_stop(
            "crash", f" crashed: {_last_line(log_tail) or 'it printed nothing'}"
        )

    def _limit_exceeded_message(self, reason: str) -> str:
        limits = self.limits
        messages = {
            "memory": (
                f"used more than {limits.memory // _MIB:,} MiB of memory and was stopped: "
                f"{VARIABLE}={self.step}.memory={_doubled_limit(limits.memory)} raises the limit"
            ),
            "processes": f"started more than {limits.processes} processes and was stopped",
            "threads": f"started more than {limits.threads} threads and was stopped",
            "files": "made too many files and was stopped",
            "answer": f"answered with more than {limits.answer // _MIB:,} MiB",
            "time": f"took longer than {limits.seconds} s and was stopped",
        }
        return messages.get(reason, "caused a sandbox failure")


def _doubled_limit(memory: int) -> str:
    """Return twice `memory` in MiB, as a value to suggest for TINYMLAAS_SANDBOX_LIMITS."""
    return f"{2 * memory // _MIB}MiB"


def _last_line(output: bytes) -> str:
    """Return the last non-blank line that a sandbox job printed, or an empty string."""
    lines = [line.strip() for line in output.decode(errors="replace").split("\n") if line.strip()]
    return lines[-1][-400:] if lines else ""


def _describe_kill_signal(number: int, limits: Limits) -> str:
    if number == signal.SIGXCPU:
        return f"used more than {limits.cpu} s of processor time and was stopped"
    try:
        return f"was killed by {signal.Signals(number).name}"
    except ValueError:
        return f"was killed by signal {number}"


def _decode_answer(answer: bytearray, kind: Any, job_name: str) -> Any:
    """Return a job's value of the type `kind`, or raise its error; the first byte says which."""
    from tinymlaas.sandbox import decoder  # loads numpy, which not every process needs

    try:
        if answer[:1] == VALUE:
            return decoder.decode(kind, memoryview(answer)[1:])
        if answer[:1] == ERROR:
            raise error_transfer.decode(json.loads(answer[1:]))
    except (decoder.Malformed, ValueError, RecursionError) as error:
        raise CompilerCrashed(f"{job_name} returned an invalid answer: {error}") from None
    except MemoryError:
        message = f"{job_name} returned more than fits into memory"
        raise error_transfer.JobOutOfMemory(message) from None
    raise CompilerCrashed(f"{job_name} ended without an answer")
