"""A private OpenSSH server on loopback, and an ssh that knows only its keys (sshd_config(5))."""

from __future__ import annotations

import contextlib
import os
import shutil
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Server:
    """`place` is HOST:PORT, `path` a PATH whose ssh may log in, `home` the HOME of a login."""

    place: str
    path: str
    home: Path


@contextlib.contextmanager
def sshd(folder: Path) -> Iterator[Server]:
    """Serve as inetd does, so that the port is ours from the start and nothing is waited for."""
    home, key, client = folder / "home", folder / "key", folder / "ssh"
    home.mkdir()
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(exist_ok=True)  # as its service does: root's sshd chroots there
    (folder / "server").write_text(
        f"HostKey {key}\nAuthorizedKeysFile {key}.pub\nAuthenticationMethods publickey\n"
        f"StrictModes no\nPermitUserRC no\nDisableForwarding yes\nSetEnv HOME={home}\n"
    )
    (folder / "known").write_text(f"board {(folder / 'key.pub').read_text()}")
    (folder / "client").write_text(
        f"IdentityFile {key}\nIdentitiesOnly yes\nIdentityAgent none\nBatchMode yes\n"
        f"HostKeyAlias board\nUserKnownHostsFile {folder}/known\nKexAlgorithms curve25519-sha256\n"
    )
    client.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {folder}/client "$@"\n')
    client.chmod(0o755)

    def serve(connection, *_) -> None:
        command = ["/usr/sbin/sshd", "-i", "-f", folder / "server", "-E", folder / "log"]
        subprocess.run(command, stdin=connection, stdout=connection, check=False)

    with socketserver.TCPServer(("127.0.0.1", 0), serve) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            place = f"127.0.0.1:{server.server_address[1]}"
            yield Server(place, f"{folder}:{os.environ['PATH']}", home)
        finally:
            server.shutdown()
