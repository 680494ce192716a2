"""Starts the signing process, restarts it if it was killed, and ends it with this process."""

from __future__ import annotations

import atexit
import contextlib
import os
import select
import subprocess
import sys
import threading
from pathlib import Path

from tinymlaas.contract.errors import Failure, StoreError, TinymlaasError
from tinymlaas.module.signing.key_folder import public_key_of, signing_key
from tinymlaas.module.signing.keys import PublicKey, Signer
from tinymlaas.module.signing.provenance import LOCAL_BUILDER
from tinymlaas.module.signing.ready import StartReport
from tinymlaas.module.signing.remote_signer import RemoteSigner
from tinymlaas.system import files, guardian
from tinymlaas.system.host import is_linux, require_linux
from tinymlaas.system.observability.log_lines import LOG_FORMAT_VARIABLE
from tinymlaas.system.sandbox_choice import is_disabled
from tinymlaas.system.settings import Settings

_READY_SECONDS = 30.0
# The only environment variables that the process gets.
_PASSED_VARIABLES = (
    "PATH",
    "HOME",
    "LANG",
    "TMPDIR",
    "PYTHONPATH",
    "LD_LIBRARY_PATH",
    LOG_FORMAT_VARIABLE,
)


class SignerProcess:
    """A context manager for one builder's signing process, which is started on demand."""

    def __init__(self, keys: Path, pool: str | None = None) -> None:
        """Prepare to sign with a key in the folder `keys`, for `pool` or (None) local builds."""
        self._keys = keys
        self._pool = pool
        self._cleanup = contextlib.ExitStack()
        self._lock = threading.Lock()
        self._process: subprocess.Popen[str] | None = None
        self._folder: Path | None = None
        self.ready = StartReport()

    def __enter__(self) -> SignerProcess:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int | None:
        """The process id, or None if it does not run."""
        running = self._process is not None and self._process.poll() is None
        return self._process.pid if running and self._process is not None else None

    @property
    def is_listening(self) -> bool:
        """Whether the process runs, and nobody has deleted its socket."""
        folder = self._folder
        return self.pid is not None and folder is not None and os.path.exists(folder / "socket")

    def ensure_running(self) -> Path:
        """Start the signing process unless it is running, and return its socket once it listens.

        Raises:
            StoreError: the key cannot be read or made; the process says why.
            Failure: the process cannot be started.
        """
        with self._lock:
            if self._folder is None:
                self._folder = self._cleanup.enter_context(guardian.scratch_folder("signer"))
            socket = self._folder / "socket"
            if not self.is_listening:
                self._kill_process()
                self._start(socket)
            return socket

    def close(self) -> None:
        """End the process and remove its socket."""
        with self._lock:
            self._kill_process()
            self._cleanup.close()
            self._folder = None

    def _start(self, socket: Path) -> None:
        command = [sys.executable, "-P", "-m", "tinymlaas.signer", "--life"]
        command += ["--socket", str(socket), "--keys", str(self._keys.absolute())]
        command += ["--pool", self._pool] if self._pool else []
        try:
            files.restore_private_folder(socket.parent)
            self._process = subprocess.Popen(
                command,
                env={name: os.environ[name] for name in _PASSED_VARIABLES if name in os.environ},
                stdin=subprocess.PIPE,  # closes when this process exits, which ends the signer
                stdout=subprocess.PIPE,
                text=True,
                start_new_session=True,
            )
        except OSError as error:
            raise Failure(
                f"cannot start the signer: {error.strerror or error}. "
                "Check the machine's load and free memory"
            ) from error
        self.ready = self._read_start_report(self._process)
        if self.ready.wrong:
            self._kill_process()
            raise StoreError(*self.ready.wrong)

    def _read_start_report(self, process: subprocess.Popen[str]) -> StartReport:
        assert process.stdout is not None  # noqa: S101 - for the type checker: we asked for a pipe
        if not select.select([process.stdout], [], [], _READY_SECONDS)[0]:
            self._kill_process()
            raise Failure(
                f"the signer was not ready within {_READY_SECONDS:.0f} s. "
                "Check the machine's load and free memory"
            )
        ready = StartReport.from_json_line(process.stdout.readline())
        if ready is None:
            self._kill_process()
            raise Failure(
                "the signer ended while starting; its output is on stderr. Mend what that says, "
                "and start it again"
            )
        return ready

    def _kill_process(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.communicate()
            self._process = None


class UserSigner:
    """The `Signer` for the local user's key.

    The signing process starts only for the first signature or to create a missing key, so looking
    up modules that were signed earlier does not need it.
    """

    def __init__(self, settings: Settings) -> None:
        """Use the key folder in `settings`, or the external signing process that they name."""
        if settings.signer:
            require_linux("a signer in another process")
        self._settings = settings
        # Without a sandbox a job can read the key anyway, so another process would protect nothing.
        self._signs_here = not is_linux() or is_disabled()
        # Our own signing process; None if the settings name an external one.
        self._own = None if settings.signer else _cached_signer_process(settings.keys.absolute())
        self._new_key_report: StartReport | None = None
        self._remote = RemoteSigner(settings.signer) if settings.signer else None
        self._public_key: PublicKey | None = None

    @property
    def new_key_report(self) -> StartReport | None:
        """The signing process's start-up report if it generated a new key; otherwise None."""
        return self._new_key_report

    @property
    def public_key(self) -> PublicKey:
        """See `Signer.public_key`."""
        if self._public_key is None and self._own is not None:
            self._public_key = public_key_of(self._settings.keys, LOCAL_BUILDER)
        if self._public_key is None:
            self._public_key = self._get_signer().public_key
        return self._public_key

    def sign(self, data: bytes) -> bytes:
        """See `Signer.sign`."""
        signature = self._get_signer().sign(data)
        if not self.public_key.verifies(signature, data) and self._own is not None:
            self._own.close()  # the key was rotated since it began
            signature = self._get_signer().sign(data)
        if not self.public_key.verifies(signature, data):
            raise Failure(
                f"the public key in {self._settings.keys} does not match the private key there. "
                "Restore both from one backup"
            )
        return signature

    def warm_up(self) -> None:
        """Start the signing process in the background for a known key; `sign` reports errors."""
        if self._signs_here:
            return
        if self._public_key is not None and self._own is not None and self._own.pid is None:
            threading.Thread(target=self._try_to_start, name="signer", daemon=False).start()

    def _try_to_start(self) -> None:
        with contextlib.suppress(TinymlaasError, OSError):
            self._get_signer()

    def close(self) -> None:
        """Stop the user's own signing process, if it is running."""
        if self._own is not None:
            self._own.close()

    def _get_signer(self) -> Signer:
        if self._own is not None and self._signs_here:
            key = signing_key(self._settings.keys)
            if key.created:
                self._new_key_report = StartReport(
                    str(key.private_path), str(key.public_path), created=True
                )
            return key.signer
        if self._own is not None:
            was_running = self._own.pid is not None
            self._remote = RemoteSigner(self._own.ensure_running())
            if not was_running and self._own.ready.created:
                self._new_key_report = self._own.ready
        assert self._remote is not None  # noqa: S101 - either was given
        return self._remote


_latest: dict[Path, SignerProcess] = {}


def _cached_signer_process(keys: Path) -> SignerProcess:
    """Return the cached signing process for a key folder, since a start takes half a second.

    Only the most recently requested folder's process is kept. Another one is stopped, and restarts
    if it is used again.
    """
    if keys not in _latest:
        for other in _latest.values():
            other.close()
        _latest.clear()
        _latest[keys] = SignerProcess(keys)
        atexit.register(_latest[keys].close)
    return _latest[keys]
