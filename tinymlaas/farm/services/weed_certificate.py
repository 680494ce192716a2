"""Closes the internal ports of a private SeaweedFS with mutual TLS.

Only its port for S3 asks for a login, and every account of the machine can reach loopback. So the
master, the volume server, the filer and all gRPC ports accept only one certificate, whose key lies
in the server's private folder. For the settings, see weed/command/scaffold/security.toml.
"""

from __future__ import annotations

import ipaddress
from datetime import UTC, datetime
from pathlib import Path

from tinymlaas.system import files

_GRPC_PARTS = ("master", "volume", "filer", "s3", "client")
_HTTP_PARTS = ("master", "volume", "filer", "client")


def create_if_missing(path: Path) -> None:
    """Write a self-signed certificate for 127.0.0.1 that never expires, and its key, to `path`."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    if path.exists():
        return
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=SeaweedFS of a private farm")
    addresses = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC))  # RFC 5280, 4.1.2.5
        .add_extension(addresses, critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    key_text = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    files.replace(path, certificate.public_bytes(pem) + key_text, path.parent)


def tls_variables(path: Path) -> dict[str, str]:
    """Return the variables with which `weed` presents and demands the certificate at `path`."""
    names = [
        "GRPC_CA",
        *(f"GRPC_{part}_{field}" for part in _GRPC_PARTS for field in ("CERT", "KEY")),
        *(f"HTTPS_{part}_{field}" for part in _HTTP_PARTS for field in ("CERT", "KEY", "CA")),
    ]
    variables = {f"WEED_{name.upper()}": str(path) for name in names}
    return variables | {"WEED_HTTPS_CLIENT_ENABLED": "true"}
