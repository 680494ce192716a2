"""Reads a user's own S3 objects, with AWS's settings and never with those of a farm."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import islice
from typing import IO, Any

from tinymlaas.contract.errors import RetryableFailure, UsageError
from tinymlaas.system import extras

MAX_OBJECTS = 1000
_TIMEOUT_SECONDS = 60


class UserBucket:
    """A bucket that boto3 reaches by its usual endpoint, region and credentials."""

    def __init__(self, client: Any, name: str) -> None:
        """Read the bucket `name` with a botocore `client`; `open_user_bucket` makes both."""
        self._client = client
        self._name = name

    def open(self, key: str) -> IO[bytes] | None:
        """Return the content of an object as a stream; None if there is no such object."""
        try:
            body: IO[bytes] = self._client.get_object(Bucket=self._name, Key=key)["Body"]
        except self._client.exceptions.NoSuchKey:
            return None
        return body

    def list_keys(self, prefix: str) -> list[str]:
        """Return the keys of the files below `prefix`. Raises UsageError if they are too many."""
        pages = self._client.get_paginator("list_objects_v2").paginate(
            Bucket=self._name, Prefix=prefix
        )
        all_keys = (s3_object["Key"] for page in pages for s3_object in page.get("Contents", ()))
        try:
            keys = [*islice(all_keys, MAX_OBJECTS + 1)]
        except self._client.exceptions.ClientError as error:
            if error.response["Error"]["Code"] != "AccessDenied":
                raise
            raise UsageError(
                "your credentials may not list it as a folder (s3:ListBucket): give the address "
                "of the model's file"
            ) from None
        if len(keys) > MAX_OBJECTS:
            raise UsageError(f"it has more than {MAX_OBJECTS:,} objects: name the model's folder")
        return [key for key in keys if not key.endswith("/")]


@contextmanager
def open_user_bucket(name: str) -> Iterator[UserBucket]:
    """Yield a reader of the S3 bucket `name`, with the user's own AWS endpoint and credentials.

    Raises:
        UsageError: boto3 or credentials are missing, or the server refuses a request.
        RetryableFailure: the server does not answer.
    """
    try:
        from botocore import exceptions
        from botocore.config import Config

        from tinymlaas.storage.s3_session import RoutedSession
    except ImportError:
        raise UsageError(f"S3 needs boto3: {extras.install_command('client')}") from None
    config = Config(connect_timeout=_TIMEOUT_SECONDS, retries={"mode": "standard"})
    try:
        session = RoutedSession()
        session.load_secrets(for_farm=False)
        with closing(session.create_client("s3", config=config)) as client:
            yield UserBucket(client, name)
    except (
        exceptions.ConnectionError,
        exceptions.HTTPClientError,
        exceptions.IncompleteReadError,
    ) as error:
        raise RetryableFailure(str(error)) from None
    except (exceptions.ClientError, exceptions.BotoCoreError, ValueError) as error:
        raise UsageError(
            f"{str(error).rstrip('.')}; check the address, and that AWS_ENDPOINT_URL and the "
            "credentials of AWS are yours (a farm's file env replaces the key, env.no-aws does not)"
        ) from None
