"""``python -m tinymlaas.signer``: holds a private key and signs what its pool may state.

It says on stdout, in a line of JSON, that it listens (`StartReport`), or why it cannot.
"""

from __future__ import annotations

import argparse
import ctypes
import logging
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

from tinymlaas.contract.errors import TinymlaasError, UsageError
from tinymlaas.module.signing.key_folder import private_path, signing_key
from tinymlaas.module.signing.permission import SigningPolicy
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, pool_builder
from tinymlaas.module.signing.ready import StartReport
from tinymlaas.module.signing.server import SigningServer, listen, remove_socket_and_folder
from tinymlaas.system.observability.log_lines import (
    CONSOLE,
    LOG_FORMAT_VARIABLE,
    LineFormatter,
    Redactor,
    find_secrets,
)
from tinymlaas.system.settings import from_environment

_PR_SET_DUMPABLE = 4
_WRONG_ENVIRONMENT = 2


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the signing process until it is told to stop, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m tinymlaas.signer", description=__doc__)
    parser.add_argument(
        "--socket", type=Path, required=True, metavar="PATH", help="the socket to listen on"
    )
    role = parser.add_mutually_exclusive_group()
    role.add_argument(
        "--pool", metavar="NAME", help="sign only for this pool's builder and compiler"
    )
    role.add_argument("--images", metavar="NAME", help="sign only device images, with this key")
    parser.add_argument("--keys", type=Path, metavar="DIR", help="folder of the key")
    parser.add_argument(
        "--life",
        action="store_true",
        help="exit when stdin closes (for a signer started by a worker)",
    )
    options = parser.parse_args(arguments)
    _log_to_stderr(logging.WARNING if options.life else logging.INFO, options.pool or "")
    _protect_process()
    # Before we report that we are ready, since a stop signal may follow at once.
    life = sys.stdin.fileno() if options.life else _make_sigterm_pipe()
    try:
        name, folder = options.pool or options.images, options.keys or from_environment().keys
        builder = pool_builder(name) if name else LOCAL_BUILDER
        if options.images and not (path := private_path(folder, builder)).exists():
            raise UsageError(
                f"{path} is missing, and no device would trust a new key. Restore it from a backup"
            )
        key = signing_key(folder, builder)
        server = SigningServer(
            key.signer, SigningPolicy(builder, options.pool, bool(options.images))
        )
        listener = listen(options.socket, make_folder=not options.life)
    except TinymlaasError as error:
        _print_report(StartReport(wrong=error.reasons))
        return _WRONG_ENVIRONMENT
    with listener:
        _print_report(StartReport(str(key.private_path), str(key.public_path), created=key.created))
        server.serve(listener, life)
    if options.life:
        remove_socket_and_folder(options.socket)
    return 0


def _make_sigterm_pipe() -> int:
    """Return the read end of a pipe that is closed when the process receives SIGTERM."""
    life, end = os.pipe()
    signalled = False

    def on_signal(*_: object) -> None:
        nonlocal signalled
        if not signalled:
            signalled = True
            os.close(end)

    signal.signal(signal.SIGTERM, on_signal)
    return life


def _protect_process() -> None:
    """Protect the private key: forbid core dumps, and tracing by the same user's processes."""
    ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)
    os.umask(0o077)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # on Ctrl-C the parent drains first


def _log_to_stderr(level: int, pool: str) -> None:
    """Log to stderr in the format of the farm's other processes, without their dependencies."""
    identity = {"service": "tinymlaas-signer", "process": f"signer {pool}".strip(), "pool": pool}
    form = os.environ.get(LOG_FORMAT_VARIABLE, CONSOLE).strip()
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(LineFormatter(form, Redactor(find_secrets(os.environ)), **identity))
    logging.basicConfig(level=level, handlers=[handler])


def _print_report(ready: StartReport) -> None:
    print(ready.to_json_line(), flush=True)
