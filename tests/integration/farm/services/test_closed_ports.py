"""Without its credentials, no port of a private SeaweedFS gives or takes data."""

from __future__ import annotations

import contextlib
import http.client
import re
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support import running
from tests.support.seaweedfs import connect, find_weed
from tinymlaas.farm.services import weed_certificate
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.farm.services.weed_program import find_program

SECRET = b"a tenant's model"
PATH = "/buckets/tinymlaas/closed/model"
# RFC 9113, 3.4: what a client of gRPC sends first. A server answers with a frame SETTINGS too.
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


@pytest.fixture
def server() -> Iterator[SeaweedFS]:
    client = connect(running.seaweedfs())
    client.put_object(Bucket="tinymlaas", Key="closed/model", Body=SECRET)
    yield running.seaweedfs()
    client.delete_object(Bucket="tinymlaas", Key="closed/model")


def list_addresses(server: SeaweedFS) -> set[tuple[str, int]]:
    """Return where the server listens, as proc_net_tcp(5) writes hosts."""
    process = Path("/proc", str(find_weed(server)))
    sockets = {path.resolve().name for path in (process / "fd").iterdir()}
    tables = "".join(path.read_text() for path in (process / "net").glob("tcp*"))
    listeners = re.findall(r": (\w+):(\w+) \w+:0000 0A(?: +\S+){5} +(\d+)", tables)
    return {
        (host, int(port, 16)) for host, port, inode in listeners if f"socket:[{inode}]" in sockets
    }


def read_status(port: int, path: str, context: ssl.SSLContext | None = None) -> int | None:
    connection = (
        http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=context)
        if context
        else http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    )
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
        connection.request("GET", path)
        return connection.getresponse().status
    return None


def begins_http2(port: int, certificate: Path | None) -> bool:
    """Return whether a port goes on after the TLS handshake, whichever protocol it speaks."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2", "http/1.1"])
    if certificate is not None:
        context.load_cert_chain(certificate)
    connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=context)
    with contextlib.suppress(OSError), contextlib.closing(connection):
        connection.connect()
        connection.sock.sendall(HTTP2_PREFACE)
        return bool(connection.sock.recv(1))
    return False


def test_every_port_but_those_of_s3_and_metrics_demands_the_farms_certificate(
    server: SeaweedFS, tmp_path: Path
) -> None:
    assert server.certificate.stat().st_mode & 0o077 == 0
    weed_certificate.create_if_missing(tmp_path / "other.pem")
    addresses = list_addresses(server)
    assert {host for host, _ in addresses} == {"0100007F"}
    s3_port, metrics_port = urlsplit(server.endpoint).port, urlsplit(server.metrics_url).port
    internal_ports = {port for _, port in addresses} - {s3_port, metrics_port}
    assert len(internal_ports) == 7
    for port in internal_ports:
        assert begins_http2(port, server.certificate), port
        assert not begins_http2(port, tmp_path / "other.pem"), port
        assert not begins_http2(port, None), port
        assert read_status(port, PATH) in (None, 400), port
    assert read_status(s3_port, "/tinymlaas/closed/model") == 403
    assert read_status(metrics_port, "/metrics") == 200
    assert read_status(metrics_port, PATH) == 404


@pytest.mark.slow
def test_seaweedfs_own_clients_work_only_with_the_farms_certificate(
    server: SeaweedFS, tmp_path: Path
) -> None:
    master_port, _, filer_port, *_ = server._started_state.ports
    master, filer = f"127.0.0.1:{master_port}", f"127.0.0.1:{filer_port}"
    weed_certificate.create_if_missing(tmp_path / "other.pem")
    settings = {
        "own": weed_certificate.tls_variables(server.certificate),
        "other": weed_certificate.tls_variables(tmp_path / "other.pem"),
        "none": {},
    }

    def run_weed(who: str, *arguments: str, commands: str = "") -> bytes:
        """Return what a client prints. One that is refused may try again for ever."""
        try:
            return subprocess.run(
                [find_program(), "-logtostderr=true", *arguments],
                input=commands.encode(),
                env=settings[who] | {"TMPDIR": str(tmp_path)},
                cwd=tmp_path / who,
                capture_output=True,
                timeout=120 if who == "own" else 15,
                check=False,
            ).stdout
        except subprocess.TimeoutExpired as timeout:
            return timeout.stdout or b""

    for who in settings:
        (tmp_path / who).mkdir()
        (tmp_path / who / who).write_text("planted")
    shell = ("shell", f"-master={master}", f"-filer={filer}")
    entry = run_weed("own", *shell, commands=f"fs.meta.cat {PATH}\n").decode()
    (file_id,) = re.findall(r'"fileId": +"(.*?)"', entry)

    def try_clients(who: str) -> list[bool]:
        # What each prints if it works, its arguments and its input. The last two print nothing.
        calls = [
            (SECRET, ("filer.cat", f"http://{filer}{PATH}"), ""),
            (SECRET, shell, f"fs.cat {PATH}\n"),
            (b"tinymlaas", shell, "collection.list\n"),
            (b'"fid"', ("upload", f"-master={master}", who), ""),
            (b"", ("filer.copy", who, f"http://{filer}/planted/"), ""),
            (b"", ("download", f"-master={master}", "-dir=.", file_id), ""),
        ]
        with ThreadPoolExecutor(len(calls)) as threads:
            outputs = threads.map(lambda call: run_weed(who, *call[1], commands=call[2]), calls)
        successes = [call[0] in output for call, output in zip(calls, outputs, strict=True)]
        has_downloaded = any(SECRET in path.read_bytes() for path in (tmp_path / who).iterdir())
        names = run_weed("own", *shell, commands="fs.ls /planted\n").decode().split()
        return [*successes[:-2], who in names, has_downloaded]

    assert try_clients("own") == [True] * 6
    assert try_clients("other") == try_clients("none") == [False] * 6
