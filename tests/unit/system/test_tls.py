"""Real handshakes, in memory, between our context and a server's."""

from __future__ import annotations

import contextlib
import ssl
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from tests.support.certificates import REFUSALS, Authority
from tinymlaas.contract.errors import UsageError
from tinymlaas.system import tls


@pytest.fixture
def ca(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def context_of(variables: dict[str, object]) -> ssl.SSLContext:
    environment = {name: str(value) for name, value in variables.items()}
    return tls.shared_context(tls.read_settings(environment, client_certificate=True))


def refusal(client: ssl.SSLContext, server: ssl.SSLContext) -> str | None:
    """Return our explanation of the failed handshake, or None if data arrives."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = client.wrap_bio(down, up, server_hostname="localhost")
    theirs = server.wrap_bio(up, down, server_side=True)
    for _ in range(5):
        try:
            ours.read()
        except ssl.SSLWantReadError:
            with contextlib.suppress(ssl.SSLError):
                theirs.write(b"hello")
        except ssl.SSLError as error:
            return tls.explain_failure(RuntimeError(OSError(error))) or "unexplained"
        else:
            return None
    raise AssertionError("the handshake does not end")


def test_private_ca_is_trusted_beside_those_of_the_system(
    ca: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    public = Authority(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(public.file))
    context = context_of({tls.CA_VARIABLE: f"{ca.file}\n"})
    assert refusal(context, ca.issue().server_context()) is None
    assert refusal(context, public.issue().server_context()) is None


def test_ca_of_a_service_replaces_those_of_the_system(
    ca: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    public = Authority(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(public.file))
    context = tls.create_context(tls.read_settings({}, service_ca=tls.CaFile("X", str(ca.file))))
    assert refusal(context, ca.issue().server_context()) is None
    assert refusal(context, public.issue().server_context())


def test_public_cas_of_a_library_stay_if_ssl_cert_file_has_only_a_private_one(
    ca: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    public = Authority(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca.file))
    context = tls.create_context(tls.read_library_settings({"X": None}, str(public.file)))
    assert refusal(context, public.issue().server_context()) is None


def test_intermediate_ca_in_der_is_enough(ca: Authority, tmp_path: Path) -> None:
    intermediate = Authority(tmp_path, parent=ca)
    (tmp_path / "ca.cer").write_bytes(ssl.PEM_cert_to_DER_cert(intermediate.file.read_text()))
    context = context_of({tls.CA_VARIABLE: tmp_path / "ca.cer"})
    assert refusal(context, intermediate.issue().server_context()) is None


@pytest.mark.parametrize("kind", REFUSALS)
def test_bad_certificate_is_refused_with_the_reason(ca: Authority, kind: str) -> None:
    server = ca.issue_refused(kind).server_context()
    assert REFUSALS[kind] in refusal(context_of({tls.CA_VARIABLE: ca.file}), server)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_server_that_demands_a_client_certificate(ca: Authority, version: ssl.TLSVersion) -> None:
    server, trust = ca.issue().server_context(client_ca=ca), {tls.CA_VARIABLE: ca.file}
    server.maximum_version = version
    assert refusal(context_of(trust | ca.issue("acme").client_variables()), server) is None
    assert tls.CERT_VARIABLE in refusal(context_of(trust), server)
    for kind in ("foreign-ca", "expired"):
        presented = ca.issue_refused(kind).client_variables()
        assert tls.CERT_VARIABLE in refusal(context_of(trust | presented), server)


def test_client_certificate_is_presented_only_on_request(ca: Authority) -> None:
    assert tls.read_settings(ca.issue().client_variables()).certificate is None


def test_renewed_file_is_read_again(ca: Authority, tmp_path: Path) -> None:
    variables, renewed = {tls.CA_VARIABLE: ca.file}, Authority(tmp_path)
    assert context_of(variables) is context_of(variables)
    renewed.file.replace(ca.file)
    assert refusal(context_of(variables), renewed.issue().server_context()) is None


def test_unusable_files_are_named_by_their_setting(ca: Authority, tmp_path: Path) -> None:
    own, other, empty, locked = ca.issue(), ca.issue(), tmp_path / "empty", tmp_path / "locked"
    empty.touch()
    locked.write_bytes(
        serialization.load_pem_private_key(own.key.read_bytes(), None).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"passphrase"),
        )
    )
    certificate = {tls.CERT_VARIABLE: own.certificate}
    for variables, reason in [
        ({tls.CA_VARIABLE: tmp_path / "missing"}, "CA_FILE: cannot read"),
        ({tls.CA_VARIABLE: own.key}, "CA_FILE: .* holds no certificate"),
        ({tls.CA_VARIABLE: empty}, "CA_FILE: .* holds no certificate"),
        ({tls.KEY_VARIABLE: own.key}, "set TINYMLAAS_CLIENT_CERT_FILE too"),
        (certificate, "with its key in the same file"),
        (certificate | {tls.KEY_VARIABLE: tmp_path / "missing"}, "KEY_FILE: cannot read"),
        (certificate | {tls.KEY_VARIABLE: other.key}, "is not the key of"),
        (certificate | {tls.KEY_VARIABLE: locked}, "is encrypted"),
    ]:
        with pytest.raises(UsageError, match=reason):
            context_of(variables)
