"""Creates the boto3 client, sets its timeouts and retries, and translates its errors.

The retries of conditional writes are in `s3.py`, and all others in `s3_timeouts.py`.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import hashlib
import os
import re
import threading
import traceback
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.faults import Cause, Fault, StoreFault
from tinymlaas.storage import s3_options
from tinymlaas.storage.attempts import ANSWER_SECONDS, StoreAttempts
from tinymlaas.storage.port import CredentialsUnavailable, StoreFull, StoreUnavailable
from tinymlaas.storage.s3_credentials import TemporaryCredentials
from tinymlaas.system import extras
from tinymlaas.system.secret_variables import AWS_SECRETS, STORE_SECRETS, is_set

if TYPE_CHECKING:
    from botocore.exceptions import ClientError

    from tinymlaas.system.routes import Route

DEFAULT_REGION = "us-east-1"
_CONNECT_SECONDS = 5.0
_CONNECTIONS = 96  # for all threads of a scheduler; they are opened on demand
# Besides every 5xx: https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html
_TRANSIENT_CODES = {"SlowDown", "RequestTimeout", "ConditionalRequestConflict", "OperationAborted"}
# Of the token service, with status 400: its API reference, "Common Errors" and the errors of
# AssumeRoleWithWebIdentity. An expired identity token is replaced by whoever has mounted it.
_TRANSIENT_CODES |= {"Throttling", "ThrottlingException", "RequestLimitExceeded"}
_TRANSIENT_CODES |= {"IDPCommunicationError", "ExpiredTokenException"}
_TRANSIENT_STATUS = {408, 425, 429}
# These are also from S3's list of error responses. A wrong clock makes every signature invalid.
_WRONG_CREDENTIALS = {"InvalidAccessKeyId", "SignatureDoesNotMatch", "RequestTimeTooSkewed"}
_WRONG_CREDENTIALS |= {"ExpiredToken", "InvalidToken", "TokenRefreshRequired"}
_WRONG_BUCKET = {"NoSuchBucket", "PermanentRedirect", "AuthorizationHeaderMalformed"}
_WRITES = {"PutObject", "CreateMultipartUpload", "UploadPart", "CompleteMultipartUpload"}
# The first code is Ceph's (rgw_common.cc). The second is MinIO's (cmd/api-errors.go), which answers
# with status 507 when its disk is full.
_QUOTA_CODES = {"QuotaExceeded", "XMinioAdminBucketQuotaExceeded"}
_spare_sessions: list[Any] = []  # see `preload_service_model`


class S3ClientFactory:
    """Holds the boto3 session for one S3 server, and creates its client on first use."""

    def __init__(
        self, endpoint: str | None, region: str | None, lent: TemporaryCredentials | None = None
    ) -> None:
        """Remember the server's address, and use the credentials that were `lent` if there are any.

        If `endpoint` is None, use AWS_ENDPOINT_URL or AWS's other standard settings, else AWS
        itself.

        Raises:
            StoreError: boto3 is missing, or its configuration (AWS_PROFILE …) is malformed.
            UsageError: the encryption or the addressing style is unknown, or a secret unreadable.
        """
        try:
            import boto3
            from botocore.exceptions import BotoCoreError

            from tinymlaas.storage.s3_session import RoutedSession
        except ImportError as error:
            raise StoreError(f"S3 needs boto3: {extras.install_command('farm')}") from error
        self._lock = threading.Lock()
        # The boto3 client, once `client` has created it.
        self._made: Any = None
        self.endpoint = endpoint or None
        self.attempts = StoreAttempts()
        try:
            # `core` is the botocore session, which boto3's session wraps.
            core = _spare_sessions.pop() if _spare_sessions else RoutedSession()
            core.attempts = self.attempts
            core.load_secrets()
            core.register_component("data_loader", _model_loader())
            if lent is not None:
                core.get_component("credential_provider").providers.insert(0, lent)
            self._core = core
            self._session = boto3.Session(botocore_session=core)
            region = region or os.environ.get(s3_options.REGION_VARIABLE, "").strip()
            self.region = str(region or self._session.region_name or DEFAULT_REGION)
            profile_addressing = (core.get_config_variable("s3") or {}).get("addressing_style")
        except BotoCoreError as error:
            raise _configuration_error(error) from error
        self.addressing = s3_options.read_addressing_style(os.environ, profile_addressing)
        self.encryption = s3_options.read_encryption_settings(os.environ)

    def credentials(self) -> Any:
        """Return boto3's credentials (AWS_ACCESS_KEY_ID etc.) or None; temporary ones are renewed.

        Raises:
            CredentialsUnavailable: the service that gives them out is away.
            StoreError: the credentials are malformed.
        """
        from botocore.exceptions import BotoCoreError, CredentialRetrievalError

        try:
            return self._session.get_credentials()
        except CredentialRetrievalError as error:
            raise _no_credentials_error(error) from error
        except BotoCoreError as error:
            raise _configuration_error(error) from error

    def credentials_for_child(self) -> TemporaryCredentials | None:
        """Return the current temporary S3 credentials for a child process; None if permanent.

        Raises:
            StoreError: they cannot be renewed.
        """
        with translate_errors("use", "anything"):
            return TemporaryCredentials.from_botocore(self.credentials())

    def client(self) -> Any:
        """Return the boto3 S3 client, creating it on first use. Threads may share it.

        Raises:
            StoreError: endpoint or region are malformed.
        """
        with self._lock:
            if self._made is None:
                self._made = self._create_client()
            return self._made

    def route(self) -> Route:
        """Return the route to the server, without asking any service for credentials.

        Raises:
            StoreError: endpoint or region are malformed.
            UsageError: the proxy's URL is malformed, or a certificate's file cannot be used.
        """
        from botocore import UNSIGNED
        from botocore.config import Config

        offline = Config(signature_version=UNSIGNED, defaults_mode="legacy")
        with contextlib.closing(self._client_with(offline)) as client:
            server_route: Route = self._core.route_to(client.meta.endpoint_url)
        return server_route

    def _client_with(self, config: Any) -> Any:
        from botocore.exceptions import BotoCoreError

        try:
            return self._session.client(
                "s3", endpoint_url=self.endpoint, region_name=self.region, config=config
            )
        except (ValueError, BotoCoreError) as error:
            reason = re.sub(r"\S*@", "", str(error))  # it quotes the URL, which may have a login
            raise StoreError(
                f"no S3 client for region {self.region}: {reason}. Check the store's settings and "
                "permissions"
            ) from None

    def _create_client(self) -> Any:
        from botocore.config import Config

        from tinymlaas.storage.s3_timeouts import replace_retry_rule

        self.credentials()  # so that a service that is away does not look like a wrong endpoint
        config = Config(
            signature_version="s3v4",
            retries={"total_max_attempts": len(ANSWER_SECONDS), "mode": "standard"},
            connect_timeout=_CONNECT_SECONDS,
            max_pool_connections=_CONNECTIONS,
            # Servers other than AWS do not know the newer checksums: see `_add_checksum`.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            s3={"addressing_style": self.addressing, "payload_signing_enabled": True},
        )
        client = self._client_with(config)
        replace_retry_rule(client, self.attempts)
        for upload in ("PutObject", "CreateMultipartUpload"):
            client.meta.events.register(f"provide-client-params.s3.{upload}", self._add_encryption)
        for upload in ("PutObject", "UploadPart"):
            client.meta.events.register(f"provide-client-params.s3.{upload}", _add_checksum)
        client.meta.events.register("before-call.s3.DeleteObjects", _add_checksum_header)
        return client

    def _add_encryption(self, params: dict[str, Any], **_: object) -> None:
        params.update(self.encryption.parameters)


@functools.cache
def _model_loader() -> Any:
    """Return the loader of botocore's service models, which keeps them for all sessions."""
    from botocore.loaders import create_loader

    return create_loader(os.environ.get("AWS_DATA_PATH"))


def preload_service_model() -> None:
    """Do most of the work of a first client in advance, for the forks of this process.

    That parses botocore's description of S3 and leaves an unused session, but sends nothing.
    """
    import boto3
    from botocore import UNSIGNED
    from botocore.config import Config
    from botocore.exceptions import BotoCoreError
    from botocore.session import Session

    from tinymlaas.storage.s3_session import RoutedSession

    core = Session()
    core.register_component("data_loader", _model_loader())
    offline = Config(signature_version=UNSIGNED, defaults_mode="legacy")  # looks nothing up
    with contextlib.suppress(BotoCoreError, ValueError):  # the real client reports it
        boto3.Session(botocore_session=core).client("s3", DEFAULT_REGION, config=offline).close()
    _spare_sessions[:] = [RoutedSession()]


def _add_checksum(params: dict[str, Any], **_: object) -> None:
    """Add the Content-MD5 of the body: bytes, or the rest of a file, whose position is kept.

    A bucket with Object Lock refuses uploads without a checksum header. Every S3 server knows this
    one; only some know the newer ``x-amz-checksum-*``.
    """
    body = params.get("Body", b"")
    digest = hashlib.md5(usedforsecurity=False)
    if hasattr(body, "read"):
        start = body.tell()
        while piece := body.read(1 << 20):
            digest.update(piece)
        body.seek(start)
    else:
        digest.update(body.encode() if isinstance(body, str) else body)
    params.setdefault("ContentMD5", base64.b64encode(digest.digest()).decode())


def _add_checksum_header(params: dict[str, Any], **_: object) -> None:
    """Add Content-MD5 to a serialised request. Older servers take no other for DeleteObjects."""
    digest = hashlib.md5(params["body"], usedforsecurity=False).digest()
    params["headers"]["Content-MD5"] = base64.b64encode(digest).decode()


def _configuration_error(error: Exception) -> StoreError:
    return StoreError(f"the AWS configuration cannot be used: {error}; see AWS_* variables")


def _no_credentials_error(reason: object) -> StoreError:
    return CredentialsUnavailable(f"cannot get credentials for the S3 store: {reason}")


class LazyClient:
    """A proxy for the boto3 client of an `S3ClientFactory`, which creates it on first use."""

    def __init__(self, driver: S3ClientFactory) -> None:
        """Forward all calls to `driver`'s client."""
        self._driver = driver

    def __getattr__(self, name: str) -> Any:
        return getattr(self._driver.client(), name)


@contextlib.contextmanager
def translate_errors(verb: str, target: str) -> Iterator[None]:
    """Translate boto3's errors into the store's errors.

    Raises:
        StoreUnavailable: the server was unreachable, dropped the connection, or asks to retry
            later.
        StoreFull: it has no room for a write.
        StoreError: any error that a retry would not fix.
    """
    from botocore.exceptions import (
        BotoCoreError,
        ClientError,
        ConnectionError,
        CredentialRetrievalError,
        HTTPClientError,
        IncompleteReadError,
        NoCredentialsError,
        ResponseStreamingError,
    )

    from tinymlaas.storage.s3_session import RefusedOnTheWay

    try:
        yield
    except CredentialRetrievalError as error:  # a container's agent, or a machine's metadata
        raise _no_credentials_error(error) from error
    except ClientError as error:
        if _is_transient(error) and _is_credentials_error(error):
            raise _no_credentials_error(_error_text(error)) from error
        if (full := _store_full_fault(error)) is not None:
            raise StoreFull(
                f"cannot {verb} {target}: {full.summary}; its operator must enlarge it, or run "
                "'tinymlaas store gc'",
                fault=full,
            ) from error
        reason = f"cannot {verb} {target} in the S3 store: {_error_text(error)}"
        if _is_transient(error):
            raise StoreUnavailable(reason) from error
        raise StoreFault(reason, fault=_classify_refusal(error, verb, target)) from error
    except (ConnectionError, HTTPClientError, IncompleteReadError, ResponseStreamingError) as error:
        if _is_credentials_error(error):
            raise _no_credentials_error(error) from error
        raise StoreUnavailable(f"cannot {verb} {target} in the S3 store: {error}") from error
    except RuntimeError as error:  # botocore's word for renewed credentials that are expired too
        if not _is_credentials_error(error):
            raise
        raise _no_credentials_error(error) from error
    except RefusedOnTheWay as error:
        fault = Fault(cause=Cause.STORE_REFUSED, summary="a proxy or an ingress refuses a request")
        raise StoreFault(
            f"cannot {verb} {target} in the S3 store: {error}. Check the store's settings and "
            "permissions",
            fault=fault,
        ) from error
    except NoCredentialsError as error:
        fault = Fault(cause=Cause.STORE_CREDENTIALS, summary="the store's credentials are missing")
        raise StoreFault(
            f"cannot {verb} {target} in the S3 store: {error}. Check the store's settings and "
            "permissions",
            fault=fault,
        ) from error
    except BotoCoreError as error:
        raise StoreError(
            f"cannot {verb} {target} in the S3 store: {error}. Check the store's settings and "
            "permissions"
        ) from error


def _store_full_fault(error: ClientError) -> Fault | None:
    """Return the fault of a full store, if that is why a write has failed."""
    status = http_status_of(error)
    code = _sanitised_error_code(error)
    server = error.response.get("ResponseMetadata", {}).get("HTTPHeaders", {}).get("server", "")
    if error.operation_name not in _WRITES:
        return None
    if status == 507:
        summary = "the store is full"
    elif code in _QUOTA_CODES:
        summary = "the store is full: its quota is used up"
    elif status == 500 and server.startswith("SeaweedFS"):  # it has no answer of its own for that
        summary = "the store is probably full: it answers, but fails every try to write"
    else:
        return None
    return Fault(cause=Cause.STORE_FULL, summary=f"{summary} ({code})")


def _sanitised_error_code(error: ClientError) -> str:
    return re.sub(r"[^\w.]", "", s3_error_code(error))[:64]


def _classify_refusal(error: ClientError, verb: str, target: str) -> Fault:
    """Classify an S3 refusal as a fault for the operator, naming only the key's top folder."""
    code = _sanitised_error_code(error)
    folder, slash, _ = target.partition("/")
    request = f"to {verb} {folder}/" if slash else f"to {verb} the bucket"
    if _is_credentials_error(error):
        cause = Cause.STORE_CREDENTIALS
        summary = "the token service gives no credentials"
    elif code in _WRONG_CREDENTIALS or http_status_of(error) == 401:
        cause = Cause.STORE_CREDENTIALS
        summary = "the store does not accept the credentials"
    elif code in _WRONG_BUCKET:
        cause = Cause.STORE_BUCKET
        summary = "the store has no such bucket in this region"
    elif http_status_of(error) == 403 or code.startswith("KMS.") or "Quota" in code:
        cause = Cause.STORE_DENIED
        summary = f"the store denies the right {request}"
    else:
        cause = Cause.STORE_REFUSED
        summary = f"the store refuses a request {request}"
    return Fault(cause=cause, summary=f"{summary} ({code})")


def _is_credentials_error(error: Exception) -> bool:
    """Return whether botocore raised `error` while it fetched credentials. No type says so."""
    frames = traceback.walk_tb(error.__traceback__)
    return any(frame.f_globals.get("__name__") == "botocore.credentials" for frame, _ in frames)


def http_status_of(error: ClientError) -> int:
    """Return the HTTP status of an answer that is an error."""
    return int(error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))


def s3_error_code(error: ClientError) -> str:
    """Return S3's own name of an error, such as ``NoSuchKey``, or a bare status."""
    return str(error.response.get("Error", {}).get("Code", ""))


def is_missing(error: ClientError) -> bool:
    """Return whether an S3 error means that the object, not the bucket, does not exist."""
    return s3_error_code(error) in {"NoSuchKey", "404", "NotFound"}


# Finds the IAM action in the message of AWS's AccessDenied.
_REFUSED_ACTION = re.compile(r"not authorized to perform: (\S+)")


def may_be_missing(error: ClientError) -> bool:
    """Return whether a refusal to read may mean that there is no such object.

    Without ``s3:ListBucket``, AWS answers 403 AccessDenied for a missing object instead of 404 (API
    reference, GetObject, "Permissions"). Newer messages name the action that was refused: any other
    than listing is a true refusal.
    """
    if s3_error_code(error) != "AccessDenied":
        return False
    action = _REFUSED_ACTION.search(str(error.response["Error"].get("Message", "")))
    return action is None or action[1] == "s3:ListBucket"


def is_transient_code(code: str) -> bool:
    """Return whether an error that has no HTTP status, as of one key in a batch, may pass."""
    return code in _TRANSIENT_CODES or code in ("InternalError", "ServiceUnavailable")


def _is_transient(error: ClientError) -> bool:
    status = http_status_of(error)
    return status >= 500 or status in _TRANSIENT_STATUS or s3_error_code(error) in _TRANSIENT_CODES


def _error_text(error: ClientError) -> str:
    code = s3_error_code(error)
    status = http_status_of(error)
    message = str(error.response.get("Error", {}).get("Message") or "").rstrip(".")
    text = f"{message or code} ({code}, HTTP {status})"
    if code == "RequestTimeTooSkewed":
        text += f"; this machine's clock is wrong: it says {datetime.now(UTC):%Y-%m-%d %H:%M} UTC"
    elif status == 403:
        # These are the names of the environment variables in use, and not their values.
        key, secret, _ = STORE_SECRETS if is_set(STORE_SECRETS[0], os.environ) else AWS_SECRETS
        text += f"; check {key}, {secret} and their permissions"
    return text
