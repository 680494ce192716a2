"""A real nginx for slow tests: conda-forge's, which needs no root."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import socket
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.ports import reserved_port
from tests.support.project.project import ROOT
from tinymlaas.farm.services.process import NotReady, ServerProcess
from tinymlaas.system import guardian

_PATH = f"{ROOT}/.cache/nginx/sbin:{os.environ['PATH']}:/usr/sbin"
_TEMPORARY = ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")


@dataclass(frozen=True)
class Nginx:
    port: int
    log: Path

    def paths(self) -> list[str]:
        """Return the paths of all requests that it has answered."""
        return self.log.read_text().splitlines()


def documented_server(replacements: Mapping[str, object]) -> str:
    """Return the example of docs/farm/network.md, with other addresses and files."""
    page = (ROOT / "docs/farm/network.md").read_text(encoding="utf-8")
    (server,) = re.findall(r"^```nginx\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    for old, new in {"listen 443": "listen ADDRESS", **replacements}.items():
        assert old in server
        server = server.replace(old, str(new))
    return server


@contextlib.contextmanager
def run_nginx(server: str) -> Iterator[Nginx]:
    """Run one `server` block, which listens on ``ADDRESS``; all limits are nginx's defaults."""
    program = shutil.which("nginx", path=_PATH) or pytest.skip("no nginx: scripts/cluster-tools.sh")
    # As root it would look for the group "nobody", which Debian does not have.
    user = "user root; " if os.geteuid() == 0 else ""
    with guardian.scratch_folder("test-nginx") as folder, reserved_port() as port:
        (folder / "nginx.conf").write_text(
            f"{user}daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}\n"
            "http { log_format paths $request_uri; access_log access.log paths;\n"
            + "".join(f"{name}_temp_path {name};\n" for name in _TEMPORARY)
            + server.replace("ADDRESS", f"127.0.0.1:{port}")
            + "}\n"
        )
        command = [program, "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
        process = ServerProcess("nginx", command, {}, folder)

        def probe() -> None:
            try:
                socket.create_connection(("127.0.0.1", port), timeout=10).close()
            except OSError as error:
                raise NotReady(str(error)) from error

        process.start()
        try:
            process.await_ready(probe, 60)
            yield Nginx(port, folder / "access.log")
        finally:
            process.kill()
