"""Runs a command that compiles only the project's own files, such as a demo.

Where the sandbox does not work, it offers to allow namespaces. Failing that, it turns the sandbox
off for this one command. Never use it for a user's files.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys

from tinymlaas import sandbox
from tinymlaas.contract.errors import NotInstalled, TinymlaasError
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.system.host import NeedsLinux
from tinymlaas.system.sandbox_choice import UNSAFE_VARIABLE, is_disabled


def lack() -> NotInstalled | NeedsLinux | None:
    """Return why there is no sandbox; None if there is one."""
    try:
        configure_sandbox()
        sandbox.check()
    except (NotInstalled, NeedsLinux) as error:
        return error
    return None


def agrees(command: str) -> bool:
    """Ask someone at a terminal; anything but a yes is a no."""
    if not sys.stdin.isatty():
        return False
    try:
        answer = input(f"This changes a setting of the machine:\n  {command}\nRun it now? [y/N] ")
    except (EOFError, KeyboardInterrupt):
        return False
    return answer.strip().lower() in ("y", "yes")


def obtain_sandbox() -> str | None:
    """Offer to repair a missing sandbox. Return why there is none in the end, or None."""
    error = lack()
    if not isinstance(error, NotInstalled):
        return None if error is None else "there is no sandbox on this system"
    # Set-up has installed bubblewrap if it could become root, which a repair needs too.
    if error.remedy and shutil.which("bwrap") and agrees(error.remedy):
        command = error.remedy.removeprefix("sudo ") if os.geteuid() == 0 else error.remedy
        subprocess.run(["sh", "-c", command], check=False)
        if lack() is None:
            return None
    return "the sandbox does not work here ('.venv/bin/tinymlaas doctor' says why)"


def main(command: list[str]) -> None:
    """Replace this process by `command`."""
    try:
        reason = "you have turned the sandbox off" if is_disabled() else obtain_sandbox()
    except TinymlaasError as error:
        sys.exit("\n".join(f"error: {line}" for line in error.reasons))
    if reason:
        note = "This command compiles only the project's own files, so it runs without a sandbox."
        print(f"note: {reason}. {note}", file=sys.stderr, flush=True)
        os.environ[UNSAFE_VARIABLE] = "1"
    sandbox.stop_fork_servers()
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, and so would the command
    os.execvp(command[0], command)  # noqa: S606 - the Makefile's


if __name__ == "__main__":
    main(sys.argv[1:])
