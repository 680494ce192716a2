"""Makes private CAs and their certificates, good and bad, for tests of TLS."""

from __future__ import annotations

import ipaddress
import itertools
import ssl
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

LOOPBACK = ("localhost", "127.0.0.1", "::1")
# Each kind of certificate that must be refused, and words of the reason that must be given.
REFUSALS = {
    "wrong-name": "use a host name that the certificate lists",
    "foreign-ca": "to the certificate of its CA",
    "expired": "certificate has expired",
}
_numbers = itertools.count()


@dataclass(frozen=True)
class Identity:
    """The PEM files of a certificate and of its key."""

    certificate: Path
    key: Path

    def server_context(self, client_ca: Authority | None = None) -> ssl.SSLContext:
        """Return a server's context, which demands a certificate of `client_ca` if there is one."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, self.key)
        if client_ca is not None:
            context.load_verify_locations(client_ca.file)
            context.verify_mode = ssl.CERT_REQUIRED
        return context

    def client_variables(self) -> dict[str, str]:
        """Return the environment variables with which tinymlaas presents this certificate."""
        return {
            "TINYMLAAS_CLIENT_CERT_FILE": str(self.certificate),
            "TINYMLAAS_CLIENT_KEY_FILE": str(self.key),
        }


class Authority:
    """A CA without keyUsage, as ``openssl req -x509`` makes it. `file` is its certificate."""

    def __init__(self, folder: Path, parent: Authority | None = None) -> None:
        """Keep all files in `folder`. With a `parent`, this is an intermediate CA."""
        self._folder, self._key = folder, ec.generate_private_key(ec.SECP256R1())
        self._name = _common_name(f"Test CA {next(_numbers)}")
        is_ca = x509.BasicConstraints(ca=True, path_length=None)
        self.file = (parent or self)._sign(self._name, self._key, is_ca, days=30).certificate

    def issue(self, *names: str, days: int = 30) -> Identity:
        """Return a server's or client's identity for `names`, by default those of loopback."""
        names = names or LOOPBACK
        listed = x509.SubjectAlternativeName([_general_name(each) for each in names])
        key = ec.generate_private_key(ec.SECP256R1())
        return self._sign(_common_name(names[0]), key, listed, days)

    def issue_refused(self, kind: str, *names: str) -> Identity:
        """Return an identity for `names` with the one fault `kind`, a key of `REFUSALS`."""
        if kind == "wrong-name":
            return self.issue("other.invalid")
        if kind == "foreign-ca":
            return Authority(self._folder).issue(*names)
        assert kind == "expired"
        return self.issue(*names, days=-1)

    def _sign(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        extension: x509.ExtensionType,
        days: int,
    ) -> Identity:
        now = datetime.now(UTC)
        certificate = (
            x509.CertificateBuilder()
            .issuer_name(self._name)
            .subject_name(subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=2))
            .not_valid_after(now + timedelta(days=days))
            .add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
            .sign(self._key, hashes.SHA256())
        )
        self._folder.mkdir(parents=True, exist_ok=True)
        stem, pem = self._folder / f"tls-{next(_numbers)}", serialization.Encoding.PEM
        identity = Identity(stem.with_suffix(".crt"), stem.with_suffix(".key"))
        identity.certificate.write_bytes(certificate.public_bytes(pem))
        identity.key.write_bytes(
            key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        )
        return identity


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)
