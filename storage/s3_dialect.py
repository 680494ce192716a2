"""Learns how an S3 server takes ``If-Match``, by replacing a probe as the farm replaces a record.

Servers differ. RFC 9110 (8.8.3) puts an entity tag in quotes, while Ceph 16 matches only a tag
without them. Others lack the header, or ignore it. No server says which it is, so we try.
"""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass
from enum import Enum
from typing import Any

from tinymlaas.storage.s3_client import http_status_of, is_missing, s3_error_code, translate_errors
from tinymlaas.storage.s3_probe import create_object

PROBE_FOLDER = ".probe/"
_PROBE_TRIES = 3  # a conflict (409) may pass, and says nothing about the dialect
_PROBE_PAUSE_SECONDS = 0.05
# Only these of status 400, which also stands for a used-up quota and an expired token.
_NOT_UNDERSTOOD_CODES = {"InvalidArgument", "InvalidRequest", "NotImplemented", "BadRequest", "400"}
_WITHOUT_CONDITION = "; records are replaced without a condition, so a late write can undo another"


class S3Dialect(Enum):
    """What a server does with ``If-Match`` on a PUT. The value describes that to the operator."""

    QUOTED_TAGS = "If-Match works with ETags in quotes, as RFC 9110 defines them"
    UNQUOTED_TAGS = "If-Match works only with ETags without their quotes, as on Ceph 16"
    NO_TAGS = "the server, or a proxy before it, sends no ETag header" + _WITHOUT_CONDITION
    IGNORED = "the server ignores If-Match" + _WITHOUT_CONDITION
    REFUSED = "the server refuses If-Match even with the right ETag" + _WITHOUT_CONDITION

    @property
    def is_conditional(self) -> bool:
        """Whether the server can replace an object only if it is unchanged."""
        return self in (S3Dialect.QUOTED_TAGS, S3Dialect.UNQUOTED_TAGS)


class IfMatchNotImplemented(Exception):
    """The server has answered a conditional write with 501."""


@dataclass(frozen=True)
class TaggedContent:
    """An object's bytes, and its ETag without quotes, which is empty if the server sent none."""

    content: bytes
    tag: str


@dataclass(frozen=True)
class TaggedObject:
    """Reads and conditionally writes the object at `path`. Its methods raise botocore's errors."""

    client: Any
    bucket: str
    path: str

    def read(self) -> TaggedContent:
        """Return the object's content and tag."""
        response = self.client.get_object(Bucket=self.bucket, Key=self.path)
        # A proxy that compresses an answer marks its tag as weak, which matches nothing.
        tag = response.get("ETag", "").removeprefix("W/").strip('"')
        return TaggedContent(response["Body"].read(), tag)

    def write_if_match(self, content: bytes, tag: str, dialect: S3Dialect) -> bool:
        """Write `content` if the object has `tag`; return False if that condition is refused.

        AWS refuses with 404, 409 or 412 (API reference, PutObject, ``If-Match``).

        Raises:
            IfMatchNotImplemented: the server says that it lacks the header.
        """
        from botocore.exceptions import ClientError

        condition = tag if dialect is S3Dialect.UNQUOTED_TAGS else f'"{tag}"'
        try:
            self.client.put_object(
                Bucket=self.bucket, Key=self.path, Body=content, IfMatch=condition
            )
        except ClientError as error:
            if http_status_of(error) == 501:
                raise IfMatchNotImplemented from error
            is_not_understood = s3_error_code(error) in _NOT_UNDERSTOOD_CODES
            if is_missing(error) or is_not_understood or http_status_of(error) in (409, 412):
                return False
            raise
        return True


def learn_dialect(client: Any, bucket: str, folder: str) -> S3Dialect:
    """Return the server's dialect, after trying it on a new object in `folder`.

    Raises:
        StoreError: the server refuses to write, read or delete there, or does not answer.
    """
    probe = TaggedObject(client, bucket, folder + secrets.token_hex(16))
    with translate_errors("probe", PROBE_FOLDER):
        # Conditional, or an attempt that arrives late would make the stale tag right again.
        create_object(client, bucket, probe.path, b"first")
        try:
            verdicts = []
            for dialect in (S3Dialect.QUOTED_TAGS, S3Dialect.UNQUOTED_TAGS):
                verdicts.append(_try_dialect(probe, dialect))
                if verdicts[-1] is dialect:
                    return dialect
            # Neither form of the tag works. Report why the standard one does not.
            return verdicts[0]
        except IfMatchNotImplemented:
            return S3Dialect.REFUSED
        finally:
            client.delete_object(Bucket=bucket, Key=probe.path)


def _try_dialect(probe: TaggedObject, dialect: S3Dialect) -> S3Dialect:
    """Return `dialect` if the right tag replaces the probe and a stale one does not, or else why.

    Writes are judged by what is stored afterwards. Their status can mislead: if the answer to a
    write is lost, botocore repeats it, and the repetition is refused.
    """
    original = probe.read()
    if not original.tag:
        return S3Dialect.NO_TAGS
    replacement = dialect.name.encode()
    for attempt in range(_PROBE_TRIES):
        time.sleep(_PROBE_PAUSE_SECONDS * attempt)
        probe.write_if_match(replacement, original.tag, dialect)
        if probe.read().content == replacement:
            break
    else:
        return S3Dialect.REFUSED
    probe.write_if_match(b"late", original.tag, dialect)
    return S3Dialect.IGNORED if probe.read().content == b"late" else dialect
