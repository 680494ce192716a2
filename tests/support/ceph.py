"""A real Ceph for slow tests: a monitor, an OSD in memory and the S3 gateway, all on loopback.

The programs are Debian's, which `scripts/ceph.sh` has unpacked. The steps are those of Ceph's
manual, "Manual Deployment", without authentication between the daemons.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
import subprocess
import uuid
from collections.abc import Iterator

import pytest

from tests.support.ports import reserved_port
from tests.support.project.project import ROOT
from tinymlaas.farm.services.process import NotReady, ServerProcess
from tinymlaas.system import guardian

_ROOT = ROOT / ".cache/ceph"
_PROGRAMS = _ROOT / "usr/bin"
_START_SECONDS = 180
_CONFIGURATION = """\
[global]
fsid = {cluster_id}
mon host = [v2:127.0.0.1:{monitor_port}]
public addr = 127.0.0.1
cluster addr = 127.0.0.1
ms bind msgr1 = false
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
run dir = {folder}
crash dir = {folder}
admin socket =
keyring = {folder}/keyring
log file =
mon cluster log file = {folder}/cluster.log
plugin dir = {libraries}/ceph
erasure code dir = {libraries}/ceph/erasure-code
osd class dir = {libraries}/rados-classes
osd pool default size = 1
osd pool default pg num = 1
osd pool default pgp num = 1
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
rgw rados pool pg num min = 1

[mon]
mon data = {folder}/monitor
mon data avail crit = 0
paxos propose interval = 0.05

[osd]
osd data = {folder}/osd
osd objectstore = memstore
memstore device bytes = 4G

[client]
rgw data = {folder}
rgw frontends = beast endpoint=127.0.0.1:{gateway_port}
rgw thread pool size = 32
"""


class CephCluster:
    """The daemons of one private Ceph, which end with `stack`."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        self._folder = stack.enter_context(guardian.scratch_folder("test-ceph"))
        self._monitor_port = stack.enter_context(reserved_port())
        self._gateway_port = stack.enter_context(reserved_port())
        self._cluster_id = str(uuid.uuid4())
        self.endpoint = f"http://127.0.0.1:{self._gateway_port}"
        libraries = next(_ROOT.glob("usr/lib/*/rados-classes")).parent
        configuration = self._folder / "ceph.conf"
        configuration.write_text(
            _CONFIGURATION.format(
                cluster_id=self._cluster_id,
                folder=self._folder,
                libraries=libraries,
                monitor_port=self._monitor_port,
                gateway_port=self._gateway_port,
            )
        )
        self._environment = {
            "CEPH_CONF": str(configuration),
            "LD_LIBRARY_PATH": f"{libraries}:{libraries}/ceph:{_ROOT}/lib/{libraries.name}",
            "PATH": "/usr/bin:/bin",
        }

    def start(self) -> None:
        """Start the daemons, and wait until the gateway listens."""
        address = f"[v2:127.0.0.1:{self._monitor_port}]"
        self._run(
            "monmaptool", "--create", "--fsid", self._cluster_id, "--addv", "a", address, "map"
        )
        self._run("ceph-mon", "--mkfs", "--id", "a", "--monmap", "map")
        self._start_daemon("ceph-mon", "--id", "a")
        (self._folder / "osd").mkdir()
        self._run("ceph-osd", "--mkfs", "--id", "0", "--no-mon-config")
        self._start_daemon("ceph-osd", "--id", "0")  # it registers itself with the monitor
        self._start_daemon("radosgw").await_ready(self._connect, _START_SECONDS)

    def add_user(self, name: str) -> dict[str, str]:
        """Create an S3 user, and return the variables that point at the gateway as that user."""
        secret = secrets.token_hex(16)
        user = ["--uid", name, "--display-name", name, "--access-key", name, "--secret", secret]
        self._run("radosgw-admin", "user", "create", *user)
        return {
            "TINYMLAAS_S3_ENDPOINT": self.endpoint,
            "AWS_ACCESS_KEY_ID": name,
            "AWS_SECRET_ACCESS_KEY": secret,
            "AWS_DEFAULT_REGION": "us-east-1",
        }

    def _run(self, program: str, *arguments: str) -> None:
        process = subprocess.run(
            [_PROGRAMS / program, *arguments],
            cwd=self._folder,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=_START_SECONDS,
            check=False,
        )
        assert process.returncode == 0, f"{program} failed: {process.stderr[-2000:]}"

    def _start_daemon(self, program: str, *arguments: str) -> ServerProcess:
        command = [str(_PROGRAMS / program), "-d", *arguments]  # in the foreground
        daemon = ServerProcess(program, command, self._environment, self._folder)
        daemon.start()
        self._stack.callback(daemon.kill)
        return daemon

    def _connect(self) -> None:
        try:
            socket.create_connection(("127.0.0.1", self._gateway_port), timeout=10).close()
        except OSError as error:
            raise NotReady(str(error)) from error


@contextlib.contextmanager
def run_ceph() -> Iterator[CephCluster]:
    """Run a private Ceph with its S3 gateway."""
    if not (_PROGRAMS / "radosgw").exists():
        pytest.skip("no Ceph: scripts/ceph.sh")
    with contextlib.ExitStack() as stack:
        cluster = CephCluster(stack)
        cluster.start()
        yield cluster
