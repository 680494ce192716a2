"""Creates the TLS context of every connection that we open, and explains a failed handshake.

The chain, the dates and the host's name are always checked; no setting switches that off.
"""

from __future__ import annotations

import functools
import os
import ssl
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from tinymlaas.contract.errors import UsageError

CA_VARIABLE = "TINYMLAAS_CA_FILE"
CERT_VARIABLE = "TINYMLAAS_CLIENT_CERT_FILE"
KEY_VARIABLE = "TINYMLAAS_CLIENT_KEY_FILE"
_OPENSSL_VARIABLE = "SSL_CERT_FILE"
REQUESTS_VARIABLE = "REQUESTS_CA_BUNDLE"
_MIN_PUBLIC_CAS = 100  # Mozilla's list has more

# X509_V_ERR_* of OpenSSL's x509_vfy.h.
_NOT_YET_VALID = 9
_EXPIRED = 10
_WRONG_NAME = (62, 64)
_UNKNOWN_ISSUER = (2, 7, 18, 19, 20, 21)
# Alerts with which a server refuses our certificate, or the lack of one (RFC 8446, 6.2).
_CLIENT_ALERTS = ("CERTIFICATE", "UNKNOWN_CA", "ACCESS_DENIED", "DECRYPT_ERROR")
_NO_TLS = ("WRONG_VERSION_NUMBER", "UNKNOWN_PROTOCOL", "RECORD_LAYER_FAILURE")


@dataclass(frozen=True)
class CaFile:
    """A PEM file or a hashed folder of CA certificates, and the setting that names it."""

    setting: str
    path: str


@dataclass(frozen=True)
class TlsSettings:
    """Which CAs a connection trusts, and which certificate it presents.

    Attributes:
        system: Whether the operating system's CAs are trusted. SSL_CERT_FILE replaces those.
        certificate_setting: The variable that names this connection's client certificate, if any.
        public_cas: A library's own CA file, for a system that lacks the public CAs.
    """

    ca_files: tuple[CaFile, ...] = ()
    system: bool = True
    certificate: str | None = None
    key: str | None = None
    certificate_setting: str | None = None
    public_cas: str | None = None

    def describe(self) -> str:
        """Return the trusted CAs and the client certificate in a few words."""
        names = [f"{ca_file.path} ({ca_file.setting})" for ca_file in self.ca_files]
        if self.system:
            replaced = os.environ.get(_OPENSSL_VARIABLE)
            names.append(f"{replaced} ({_OPENSSL_VARIABLE})" if replaced else "the system")
        if self.public_cas and _lacks_public_cas(shared_context(TlsSettings())):
            names.append(f"{self.public_cas} (the library's public ones)")
        presented = f"; client certificate {self.certificate}" if self.certificate else ""
        return f"CAs of {' and '.join(names)}{presented}"


def read_settings(
    environment: Mapping[str, str] = os.environ,
    *,
    client_certificate: bool = False,
    service_ca: CaFile | None = None,
) -> TlsSettings:
    """Read the TLS settings of one kind of connection.

    Only connections to the farm's own services ask for the `client_certificate`. A `service_ca`,
    such as AWS_CA_BUNDLE, replaces the system's CAs.

    Raises:
        UsageError: there is a client key without a certificate.
    """

    def read(name: str) -> str | None:
        return environment.get(name, "").strip() or None

    files = [CaFile(CA_VARIABLE, path)] if (path := read(CA_VARIABLE)) else []
    bundle = read(REQUESTS_VARIABLE)
    if service_ca is not None:
        files.append(service_ca)
    elif bundle and bundle != read(_OPENSSL_VARIABLE) and Path(bundle).exists():
        files.append(CaFile(REQUESTS_VARIABLE, bundle))
    if not client_certificate:
        return TlsSettings(tuple(files), service_ca is None)
    if read(KEY_VARIABLE) and not read(CERT_VARIABLE):
        raise UsageError(f"{KEY_VARIABLE} is set: set {CERT_VARIABLE} too")
    return TlsSettings(
        ca_files=tuple(files),
        system=service_ca is None,
        certificate=read(CERT_VARIABLE),
        key=read(KEY_VARIABLE),
        certificate_setting=CERT_VARIABLE,
    )


def read_library_settings(bundles: Mapping[str, str | None], built_in: str) -> TlsSettings:
    """Read the TLS settings for a library that has its own CA variables, such as boto3.

    `bundles` are those settings, and `built_in` is the library's file of public CAs. The first
    bundle that is set replaces both the built-in and the system's CAs, as in that library.
    """
    for setting, path in bundles.items():
        if path and path.strip():
            return read_settings(service_ca=CaFile(setting, path.strip()))
    return replace(read_settings(), public_cas=built_in)


def create_context(settings: TlsSettings) -> ssl.SSLContext:
    """Return a new client context, which accepts the same certificates on every Python.

    Raises:
        UsageError: a file cannot be used; names its setting.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # As curl: an intermediate CA may be the trusted one. `ssl.create_default_context` would add
    # VERIFY_X509_STRICT from Python 3.13, which refuses a CA made by `openssl req -x509`.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if settings.system:
        context.load_default_certs()
    # Load the public CAs only if they are missing: that takes as long as opening a connection.
    if settings.public_cas and _lacks_public_cas(context):
        context.load_verify_locations(settings.public_cas)
    for ca_file in settings.ca_files:
        _load_ca_file(context, ca_file)
    if settings.certificate is not None:
        setting = settings.certificate_setting or CERT_VARIABLE
        _load_client_certificate(context, setting, settings.certificate, settings.key)
    return context


def _lacks_public_cas(context: ssl.SSLContext) -> bool:
    return context.cert_store_stats()["x509_ca"] < _MIN_PUBLIC_CAS


def shared_context(settings: TlsSettings, protocol: str = "") -> ssl.SSLContext:
    """Return a cached context, which the caller must not change. A renewed file gives a new one.

    Each `protocol` has its own, because urllib3 sets HTTP's ALPN name on the context that it gets.

    Raises:
        UsageError: see `create_context`.
    """
    paths = [ca_file.path for ca_file in settings.ca_files]
    paths += filter(None, (settings.certificate, settings.key, os.environ.get(_OPENSSL_VARIABLE)))
    return _cached_context(settings, (protocol, *map(_file_version, paths)))


@functools.lru_cache(maxsize=16)
def _cached_context(settings: TlsSettings, _cache_key: object) -> ssl.SSLContext:
    return create_context(settings)


def _file_version(path: str) -> object:
    try:
        status = Path(path).stat()
    except OSError:
        return path
    return path, status.st_ino, status.st_mtime_ns, status.st_size


def _load_ca_file(context: ssl.SSLContext, ca_file: CaFile) -> None:
    path = Path(ca_file.path)
    try:
        if path.is_dir():
            context.load_verify_locations(capath=path)
            return
        try:
            context.load_verify_locations(cafile=path)
        except ssl.SSLError:  # Windows exports a certificate in DER
            with path.open("rb") as file:
                context.load_verify_locations(cadata=file.read(1 << 20))
    except (ssl.SSLError, ValueError):
        raise UsageError(
            f"{ca_file.setting}: {path} holds no certificate in PEM or DER. Give the file of the "
            "CA's certificate"
        ) from None
    except OSError as error:
        raise UsageError(
            f"{ca_file.setting}: cannot read {path}: {error.strerror}. Check the path and its "
            "permissions"
        ) from None


def _load_client_certificate(
    context: ssl.SSLContext, setting: str, certificate: str, key: str | None
) -> None:
    key_setting = KEY_VARIABLE if setting == CERT_VARIABLE else f"the key file beside {setting}"

    def refuse_passphrase() -> str:  # OpenSSL would ask on the terminal
        raise UsageError(
            f"the key in {key or certificate} is encrypted: store it without a passphrase"
        )

    for name, path in ((setting, certificate), (key_setting, key or certificate)):
        try:
            Path(path).open("rb").close()
        except OSError as error:
            raise UsageError(
                f"{name}: cannot read {path}: {error.strerror}. Check the path and its permissions"
            ) from None
    try:
        context.load_cert_chain(certificate, key, refuse_passphrase)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise UsageError(
                f"{key_setting} is not the key of {setting}. Give the key that belongs to the "
                "certificate"
            ) from None
        raise UsageError(
            f"{setting} must name a certificate in PEM, with its key in the same file or "
            f"in {key_setting}"
        ) from None


def explain_failure(
    error: BaseException, certificate_setting: str | None = CERT_VARIABLE
) -> str | None:
    """Return why TLS has failed and what to change, or None if `error` has another cause.

    The text speaks of the server as "it". `error` may be a library's wrapper of an `ssl.SSLError`.
    """
    cause = next(
        (candidate for candidate in causes_of(error) if isinstance(candidate, ssl.SSLError)), None
    )
    if isinstance(cause, ssl.SSLCertVerificationError):
        message = getattr(cause, "verify_message", None) or str(cause)
        remedy = _suggest_remedy(getattr(cause, "verify_code", 0))
        return f"its certificate is not trusted ({message.rstrip('.')}): {remedy}"
    reason = getattr(cause, "reason", None) or ""
    if reason in _NO_TLS:
        return f"it does not use TLS ({reason}): check the URL's scheme and port"
    if "ALERT" in reason and any(alert in reason for alert in _CLIENT_ALERTS):
        advice = ask_for_certificate(certificate_setting)
        return f"it asks for a client certificate that it trusts ({reason}): {advice}"
    if "ALERT_HANDSHAKE_FAILURE" in reason:  # also TLS 1.2's answer to a missing certificate
        advice = ask_for_certificate(certificate_setting)
        return f"it ends the TLS handshake ({reason}), as without a client certificate: {advice}"
    return None


def ask_for_certificate(setting: str | None) -> str:
    """Return the advice for a server that wants a client certificate, which `setting` gives."""
    if setting is None:
        return "this kind of connection has no client certificate, so it must not ask for one"
    return f"set {setting} to a valid client certificate, with its key"


def _suggest_remedy(verify_code: int) -> str:
    if verify_code in _WRONG_NAME:
        return "use a host name that the certificate lists"
    if verify_code in (_EXPIRED, _NOT_YET_VALID):
        return "renew it, or correct this machine's clock"
    if verify_code in _UNKNOWN_ISSUER:
        return f"set {CA_VARIABLE} to the certificate of its CA"
    return "its operator must replace it"


def causes_of(error: BaseException) -> Iterator[BaseException]:
    """Yield `error` and the exceptions that it wraps, as urllib, urllib3, botocore and pika do.

    `__context__` is left out: it leads on to whatever exception our caller is handling.
    """
    causes = [error]
    # The list grows during the loop, which makes this a breadth-first search.
    for cause in causes:
        yield cause
        inner = [cause.__cause__, *cause.args, *getattr(cause, "exceptions", ())]
        inner += getattr(cause, "kwargs", {}).values()
        inner += [getattr(cause, name, None) for name in ("reason", "exception")]
        causes += [
            candidate
            for candidate in inner
            if isinstance(candidate, BaseException) and candidate not in causes
        ]
