"""Reads how a company's bucket is to be used: a key prefix, encryption, the addressing style.

The prefix is written after the bucket's name. A client that knows no prefixes then fails at once;
with a variable of its own it would silently use the root of the bucket.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from tinymlaas.contract.errors import UsageError

SSE_VARIABLE = "TINYMLAAS_S3_SSE"
KMS_KEY_VARIABLE = "TINYMLAAS_S3_SSE_KMS_KEY_ID"
ADDRESSING_VARIABLE = "TINYMLAAS_S3_ADDRESSING"
REGION_VARIABLE = "TINYMLAAS_S3_REGION"
VARIABLES = (SSE_VARIABLE, KMS_KEY_VARIABLE, ADDRESSING_VARIABLE)

_KMS = "aws:kms"
_ALGORITHMS = ("AES256", _KMS, "aws:kms:dsse")
_STYLES = ("auto", "path", "virtual")
# The ARN of an access point may stand for a bucket, and has slashes of its own.
_LOCATION = re.compile(r"(?:s3://)?(arn:.*?accesspoint[/:][^/]+|[^/]*)/?(.*)", re.DOTALL | re.I)
_PREFIX_BYTES = 512  # a key has 1,024 at most


@dataclass(frozen=True)
class BucketLocation:
    """A bucket, and what goes before each key: nothing, or text that ends in a slash."""

    bucket: str
    prefix: str = ""


def parse_bucket_location(text: str) -> BucketLocation:
    """Read ``BUCKET`` or ``BUCKET/PREFIX``, with or without ``s3://``.

    Raises:
        UsageError: the prefix is one that S3 servers or their policies would read differently.
    """
    location_match = _LOCATION.fullmatch(text.strip())
    bucket, prefix = (
        (location_match[1], location_match[2].rstrip("/")) if location_match else (text, "")
    )
    if not prefix:
        return BucketLocation(bucket)
    if not prefix.isprintable() or len(prefix.encode()) > _PREFIX_BYTES:
        raise UsageError(f"the prefix after the bucket must be text of up to {_PREFIX_BYTES} bytes")
    if {"", ".", ".."} & set(prefix.split("/")) or re.search(r"[*?$\\]", prefix):
        raise UsageError(
            f"the prefix '{prefix}' after the bucket may not contain * ? $ \\ // or a part that "
            "is . or ..; write it like company-bucket/teams/tinyml"
        )
    return BucketLocation(bucket, f"{prefix}/")


@dataclass(frozen=True)
class Encryption:
    """The server-side encryption that each upload asks for; None leaves it to the bucket."""

    algorithm: str | None = None
    key: str | None = None

    @property
    def parameters(self) -> dict[str, str]:
        """The arguments of boto3's PutObject and CreateMultipartUpload."""
        arguments = {"ServerSideEncryption": self.algorithm, "SSEKMSKeyId": self.key}
        return {name: value for name, value in arguments.items() if value}


def read_encryption_settings(environment: Mapping[str, str]) -> Encryption:
    """Return the S3 server-side encryption set in `environment`; a key alone means KMS.

    Raises:
        UsageError: the algorithm is unknown, or takes no key.
    """
    key = environment.get(KMS_KEY_VARIABLE, "").strip() or None
    algorithm = _read_choice(environment, SSE_VARIABLE, _ALGORITHMS) or (_KMS if key else None)
    if key and not (key.isascii() and key.isprintable()):
        raise UsageError(f"{KMS_KEY_VARIABLE} must be the id, ARN or alias of a key")
    if key and algorithm == "AES256":
        raise UsageError(f"{KMS_KEY_VARIABLE} needs {SSE_VARIABLE}={_KMS}; AES256 takes no key")
    return Encryption(algorithm, key)


def read_addressing_style(environment: Mapping[str, str], of_profile: str | None) -> str:
    """Return the S3 addressing style from `environment`, else the AWS profile, else ``auto``.

    Raises:
        UsageError: there is no such style.
    """
    name = "addressing_style of the AWS profile"
    return (
        _read_choice(environment, ADDRESSING_VARIABLE, _STYLES)
        or _read_choice({name: of_profile or ""}, name, _STYLES)
        or "auto"
    )


def _read_choice(environment: Mapping[str, str], name: str, choices: tuple[str, ...]) -> str | None:
    text = environment.get(name, "").strip()
    matching_choice = next((choice for choice in choices if choice.lower() == text.lower()), None)
    if text and matching_choice is None:
        raise UsageError(f"{name} must be one of {', '.join(choices)}, not '{text[:80]}'")
    return matching_choice
