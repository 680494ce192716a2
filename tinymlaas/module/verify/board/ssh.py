"""Runs a module on a Linux board with the user's own ssh: copies, runs, measures, cleans up."""

from __future__ import annotations

import io
import math
import re
import shlex
import shutil
import subprocess
import tarfile
from collections.abc import Mapping

from tinymlaas import sandbox
from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.contract.module.manifest import Level
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.run_job import INPUTS, OUTPUTS, RunJob, RunResult
from tinymlaas.module.verify.simulators import host
from tinymlaas.sandbox import WorkKind
from tinymlaas.system import tools

_DESTINATION = re.compile(r"(ssh://)?(\w[\w.@-]*@)?[\w:\[][\w.:%\[\]-]*", re.ASCII)
_WITH_PORT = re.compile(r"([^:]+|.*\]):\d+")
# The time for measuring all samples. It is long enough for Linux's frequency governor to raise the
# clock.
_MICROSECONDS = 500_000
_SSH_FAILED = 255
_NOT_EXECUTABLE = 126
_ILLEGAL_INSTRUCTION = 128 + 4  # a shell's status for a program that SIGILL has ended
_BEGIN = "tinymlaas-outputs"  # a login script may print something before
# One line for any POSIX shell. The home folder comes first, as /tmp is often mounted noexec.
_SCRIPT = (
    'd=$(mktemp -d "$HOME/.tinymlaas.XXXXXX" 2>/dev/null || mktemp -d) || exit; '
    """trap 'cd /; rm -rf "$d"' EXIT; trap 'exit 1' HUP INT TERM PIPE; """
    f'cd "$d" && tar xmf - && echo {_BEGIN} && uname -m && ./harness && cat {OUTPUTS}'
)


def parse_destination(text: str) -> str:
    """Validate the user's ``--ssh`` host, and convert it to a destination argument for ssh.

    Raises:
        UsageError: it names no host.
    """
    if not _DESTINATION.fullmatch(text):
        raise UsageError(
            f"--ssh {text[:80]!a}: write [USER@]HOST[:PORT], or a Host of ssh's config"
        )
    return f"ssh://{text.removeprefix('ssh://')}" if _WITH_PORT.fullmatch(text) else text


def run_over_ssh(job: RunJob, destination: str, patience: float) -> RunResult:
    """Run and time a module on its samples on the Linux board `destination`, in one SSH session.

    Raises:
        UsageError: `destination` names no host, or has another processor.
        Failure: it is silent for `patience` seconds, refuses the login, or the module fails.
    """
    seconds = max(math.ceil(patience), 1)
    options = (f"ConnectTimeout={seconds}", f"ServerAliveInterval={seconds}")
    ssh = shutil.which("ssh") or tools.require("ssh", "openssh-client")  # the user's own: no job
    command = [ssh, "-T", *(f"-o{option}" for option in options)]
    command += ["--", parse_destination(destination), f"sh -c {shlex.quote(_SCRIPT)}"]
    program = sandbox.call(
        host.link_static_program,
        job,
        step=WorkKind.LINK,
        what="linking the harness",
    )
    files = {
        "harness": program,
        INPUTS: harness_streams.encode(job.samples, job.inputs, job.outputs),
        host.STOPWATCH: b"%d" % (_MICROSECONDS // len(job.samples)),
    }
    try:  # not by `tools.run`: ssh needs the user's agent, and the terminal to ask for a password
        done = subprocess.run(
            command, input=_pack_tar(files), capture_output=True, timeout=job.timeout, check=False
        )
    except subprocess.TimeoutExpired:
        raise Failure(
            f"the module did not finish on {destination} within {job.timeout:g} s. If the board is "
            "that slow, raise --timeout"
        ) from None
    return _parse_run_result(done, job, destination)


def _pack_tar(files: Mapping[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.USTAR_FORMAT) as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o700
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def _parse_run_result(
    done: subprocess.CompletedProcess[bytes], job: RunJob, destination: str
) -> RunResult:
    """Return the outputs and timing in what `_SCRIPT` has printed, or raise why it failed."""
    # After the marker comes one line with the board's processor, and then the harness's outputs.
    uname, _, stream = done.stdout.partition(f"{_BEGIN}\n".encode())[2].partition(b"\n")
    reason = _last_line(done.stderr) or f"status {done.returncode}"
    if done.returncode == _SSH_FAILED:
        raise Failure(
            f"ssh to {destination} failed: {reason}. Check that you can log in there with ssh"
        )
    if done.returncode in (_NOT_EXECUTABLE, _ILLEGAL_INSTRUCTION):
        raise UsageError(
            f"{destination} ({_last_line(uname)}) cannot run a module for {job.target.core} "
            f"({reason}): compile it for that board"
        )
    if done.returncode != 0:
        raise Failure(
            f"the module for {job.target.core} failed on {destination}: {reason}. "
            "Run 'tinymlaas verify' without --ssh, to see whether the module or the board is at "
            "fault"
        )
    try:
        answer = harness_streams.decode(stream, len(job.samples), job.outputs)
    except harness_streams.BrokenStream as error:
        raise Failure(
            f"{destination} answered with {error} instead of the outputs. "
            "Run 'tinymlaas verify' without --ssh, to see whether the module or the board is at "
            "fault"
        ) from None
    stack = max(measurement.stack for measurement in (answer.init, *answer.samples))
    return RunResult(
        outputs=answer.outputs,
        instructions=None,
        instructions_by_sample=(),
        stack_bytes=None if stack == harness_streams.STACK_UNKNOWN else stack,
        machine=f"the board at {destination}",
        simulator="",
        level=Level.MEASURED,
        # In this run the harness counts nanoseconds.
        milliseconds=max(min(measurement.count for measurement in answer.samples), 1) / 1e6,
    )


def _last_line(text: bytes) -> str:
    line = text.decode(errors="replace").strip().rpartition("\n")[2]
    return "".join(filter(str.isprintable, line[:200]))
