"""The signing process: what it signs, what it refuses, and that it is there when it is needed."""

from __future__ import annotations

import os
import socket
import stat
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.module import modules
from tinymlaas.contract.errors import Failure, RetryableFailure, StoreError
from tinymlaas.module.archive import read_archive
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.permission import SigningPolicy, SigningRefused
from tinymlaas.module.signing.provenance import (
    PAYLOAD_TYPE,
    Builder,
    build_statement,
    encode_statement,
    pool_builder,
)
from tinymlaas.module.signing.remote_signer import MAX_FRAME_BYTES, RemoteSigner
from tinymlaas.module.signing.signer_process import SignerProcess, UserSigner
from tinymlaas.system.settings import Settings

BUILDER = pool_builder("tvm")


def pae(builder: str = BUILDER, compiler: str = "tvm") -> bytes:
    """Return what a worker of `compiler` has signed."""
    used = modules.manifest().compiler.model_copy(update={"name": compiler})
    archive = read_archive(modules.archive(compiler=used))
    asked = modules.asked().model_copy(update={"compiler": compiler})
    statement = build_statement(archive, asked, Builder(id=builder))
    return dsse.pae(PAYLOAD_TYPE, encode_statement(statement))


@pytest.fixture(scope="module")
def own(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SignerProcess]:
    with SignerProcess(tmp_path_factory.mktemp("keys"), "tvm") as signer:
        signer.ensure_running()
        yield signer


def test_signer_signs_its_own_pools_builds(tmp_path: Path) -> None:
    with SignerProcess(tmp_path, "tvm") as own:
        remote = RemoteSigner(own.ensure_running())
        assert remote.public_key.verifies(remote.sign(pae()), pae())
        assert own.ready.created
        private = Path(own.ready.private_path)
        assert stat.S_IMODE(private.stat().st_mode) == 0o600
        assert stat.S_IMODE(own.ensure_running().parent.stat().st_mode) == 0o700


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "not a DSSE-encoded provenance statement"),
        (b"anything at all", "not a DSSE-encoded provenance statement"),
        (pae(pool_builder("cmsis-nn")), "this signer signs for urn:tinymlaas:builder:tvm:v1"),
        (pae("urn:tinymlaas:builder:local:v1"), "this signer signs for"),
        (
            pae(compiler="cmsis-nn"),
            "the compiler is 'cmsis-nn', but this signer only signs for tvm",
        ),
        (pae(compiler="native"), "the compiler is 'native', but this signer only signs for tvm"),
        (pae() + b" ", "DSSE encoding is malformed"),
        (dsse.pae("application/json", b"{}"), "not a DSSE-encoded provenance statement"),
        (dsse.pae(PAYLOAD_TYPE, b"{}"), "type is None"),
        (dsse.pae(PAYLOAD_TYPE, b"[" * 100_000), "malformed"),
        (dsse.pae(PAYLOAD_TYPE, b"\xff\xfe"), "not UTF-8"),
    ],
)
def test_signer_refuses_other_payloads_with_a_reason(
    own: SignerProcess, data: bytes, reason: str
) -> None:
    with pytest.raises(Failure, match="the signer refuses: ") as refused:
        RemoteSigner(own.ensure_running()).sign(data)
    assert reason in str(refused.value)


def test_signer_refuses_a_statement_with_extra_fields() -> None:
    payload = pae().partition(b"{")[2]
    more = b'{"_more":1,' + payload
    with pytest.raises(SigningRefused, match="has unexpected fields"):
        SigningPolicy(BUILDER, "tvm").check(dsse.pae(PAYLOAD_TYPE, more))


def test_local_signer_signs_for_every_compiler_but_no_pool() -> None:
    laptop = SigningPolicy("urn:tinymlaas:builder:local:v1")
    for compiler in ("tvm", "cmsis-nn"):
        laptop.check(pae(laptop.builder, compiler))
    with pytest.raises(SigningRefused, match="the builder is"):
        laptop.check(pae())


@pytest.mark.parametrize(
    "sent",
    [b"", b"\0\0", struct.pack(">I", 0), struct.pack(">I", MAX_FRAME_BYTES + 1),
     struct.pack(">I", 1) + b"X", struct.pack(">I", 2) + b"K!", struct.pack(">I", 9) + b"S"],
)  # fmt: skip
def test_garbage_closes_only_its_own_signer_connection(own: SignerProcess, sent: bytes) -> None:
    before, path = own.pid, own.ensure_running()
    with socket.socket(socket.AF_UNIX) as line:
        line.connect(str(path))
        line.sendall(sent)
        line.shutdown(socket.SHUT_WR)
        answer = line.recv(1000)
    assert answer[4:5] == b"!", answer
    assert RemoteSigner(path).sign(pae())
    assert own.pid == before


def test_signer_survives_a_client_that_disconnects(own: SignerProcess) -> None:
    path = own.ensure_running()
    for _ in range(20):
        with socket.socket(socket.AF_UNIX) as line:
            line.connect(str(path))
            line.sendall(struct.pack(">I", 1) + b"K")
    assert RemoteSigner(path).sign(pae())


def test_signer_process_is_not_dumpable(own: SignerProcess) -> None:
    own.ensure_running()
    assert Path(f"/proc/{own.pid}/environ").stat().st_uid == 0, "not dumpable: root's"


def test_killed_signer_restarts_with_the_same_key(own: SignerProcess) -> None:
    remote = RemoteSigner(own.ensure_running())
    key, before = remote.public_key, own.pid
    assert before is not None
    os.kill(before, 9)
    while own.pid is not None:
        time.sleep(0.01)
    with pytest.raises(RetryableFailure, match="does not answer"):
        RemoteSigner(own._folder / "socket", 0.1).sign(pae())  # type: ignore[operator]
    own.ensure_running()
    assert own.pid not in {None, before}
    assert RemoteSigner(own.ensure_running()).public_key == key
    assert not own.ready.created
    assert remote.sign(pae())


def test_signer_exits_with_its_parent(tmp_path: Path) -> None:
    own = SignerProcess(tmp_path, "tvm")
    own.ensure_running()
    process = own._process
    assert process is not None
    assert process.stdin is not None
    process.stdin.close()  # as the end of our process does
    assert process.wait(60) == 0
    own._process = None
    own.close()


def test_signer_leaves_no_socket_folder_of_a_killed_worker(tmp_path: Path) -> None:
    """Its guardian may have removed it before the signer came to listen there, or just after."""
    command = [sys.executable, "-m", "tinymlaas.signer", "--life", "--pool", "tvm"]
    command += ["--keys", str(tmp_path / "keys")]
    gone, there = tmp_path / "gone", tmp_path / "there"
    there.mkdir(mode=0o700)
    refused = [*command, "--socket", str(gone / "socket")]
    told = subprocess.run(refused, input=b"", capture_output=True, timeout=60, check=False)
    assert b"cannot listen at" in told.stdout
    assert not gone.exists()
    subprocess.run([*command, "--socket", str(there / "socket")], input=b"", timeout=60, check=True)
    assert not there.exists()


def test_sidecar_signer_exits_on_request(tmp_path: Path) -> None:
    """With 0 and not by the signal, which the first process of a container never dies of."""
    places = ("--keys", str(tmp_path / "keys"), "--socket", str(tmp_path / "s" / "socket"))
    process = subprocess.Popen(
        [sys.executable, "-m", "tinymlaas.signer", "--pool", "tvm", *places],
        stdout=subprocess.PIPE,
    )
    assert process.stdout is not None
    process.stdout.readline()
    process.terminate()
    assert process.wait(30) == 0
    process.stdout.close()


def test_key_file_readable_by_others_is_reported_at_once(tmp_path: Path) -> None:
    with SignerProcess(tmp_path, "tvm") as first:
        first.ensure_running()
        Path(first.ready.private_path).chmod(0o644)
    with (
        SignerProcess(tmp_path, "tvm") as own,
        pytest.raises(StoreError, match="other users can read it"),
    ):
        own.ensure_running()


def test_local_signer_process_is_used_only_for_signing(tmp_path: Path) -> None:
    settings = Settings(tmp_path, tmp_path, tmp_path / "keys", ())
    data = pae("urn:tinymlaas:builder:local:v1")
    first = UserSigner(settings)
    key = first.public_key
    assert first.new_key_report is not None
    assert first.new_key_report.public_path
    assert key.verifies(first.sign(data), data)
    first.close()
    second = UserSigner(settings)
    assert second.public_key == key
    assert second._own is not None
    assert second._own.pid is None, "the public key tells enough"
    assert key.verifies(second.sign(data), data)
    assert second.new_key_report is None
    second.close()
    (tmp_path / "keys" / "development.pub").write_bytes(LocalSigner.generate().public_key.pem)
    third = UserSigner(settings)
    assert third.public_key != key
    third.close()


@pytest.mark.sandbox  # without one, no separate signer is started
def test_a_tmpdir_may_be_longer_than_the_path_of_a_socket(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / ("as build systems name them " * 6)
    folder.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    data = pae("urn:tinymlaas:builder:local:v1")
    signer = UserSigner(Settings(tmp_path, tmp_path, tmp_path / "keys", ()))
    assert signer.public_key.verifies(signer.sign(data), data)
    assert any(path.is_socket() for path in folder.glob("*/*"))
    signer.close()
