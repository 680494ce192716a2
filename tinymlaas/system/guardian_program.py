"""Kills the child processes and removes the temporary folders that a dead process left behind.

The clean-up shell in `guardian` starts this program.

Each argument is ``group:HEX`` or ``folder:HEX``.
"""

import contextlib
import os
import shutil
import signal
import sys
import time

GROUP = "group"
FOLDER = "folder"
_REMOVAL_TRIES = 100
_TRY_SECONDS = 0.05


def encode_argument(kind: str, resource: str) -> str:
    """Encode a process group ID or a folder path as an argument for the clean-up program.

    The value is written in hexadecimal, so that it needs no shell quoting.
    """
    return f"{kind}:{os.fsencode(resource).hex()}"


def main(arguments: list[str]) -> None:
    """Kill the process groups in `arguments`, then remove the temporary folders in it."""
    left: dict[str, list[str]] = {GROUP: [], FOLDER: []}
    for kind, hex_text in (argument.split(":") for argument in arguments):
        left[kind].append(os.fsdecode(bytes.fromhex(hex_text)))
    for pid in map(int, left[GROUP]):
        for kill in (os.killpg, os.kill):  # it may not lead its group yet
            with contextlib.suppress(ProcessLookupError, PermissionError):
                kill(pid, signal.SIGKILL)
    for folder in left[FOLDER]:
        for _ in range(_REMOVAL_TRIES):  # processes that were just killed may still write to it
            shutil.rmtree(folder, ignore_errors=True)
            if not os.path.lexists(folder):
                break
            time.sleep(_TRY_SECONDS)


if __name__ == "__main__":
    main(sys.argv[1:])
