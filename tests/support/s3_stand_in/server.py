"""The behaviour of an S3 server. Operations, their parameters and answers have boto3's names.

Buckets keep no versions, and signatures are not checked: a user is its access key's id.
"""

from __future__ import annotations

import hashlib
import itertools
import re
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from typing import Any

from tests.support.s3_stand_in.dialects import Dialect

OPERATOR = "operator"
_MAX_PAGE_KEYS = 1000
_MIN_PART_BYTES = 5 << 20  # of all parts but the last
_ACTIONS = {
    "get_object": "s3:GetObject",
    "head_object": "s3:GetObject",
    "put_object": "s3:PutObject",
    "create_multipart_upload": "s3:PutObject",
    "upload_part": "s3:PutObject",
    "complete_multipart_upload": "s3:PutObject",
    "abort_multipart_upload": "s3:AbortMultipartUpload",
    "delete_object": "s3:DeleteObject",
    "head_bucket": "s3:ListBucket",
    "list_objects_v2": "s3:ListBucket",
    "list_object_versions": "s3:ListBucketVersions",
    "list_multipart_uploads": "s3:ListBucketMultipartUploads",
    "create_bucket": "s3:CreateBucket",
    "delete_bucket": "s3:DeleteBucket",
    "delete_objects": "",  # the right is checked for each of its objects
}
OPERATIONS = frozenset(_ACTIONS)

Answer = dict[str, Any]


class S3Error(Exception):
    """An error response."""

    def __init__(self, status: int, code: str, message: str = "") -> None:
        super().__init__(status, code, message)
        self.status = status
        self.code = code
        self.message = message


@dataclass(frozen=True)
class S3Request:
    """One call. `began` is when its first byte has arrived, if that was before now."""

    user: str
    operation: str
    parameters: Mapping[str, Any]
    began: datetime | None = None

    def __getitem__(self, name: str) -> Any:
        return self.parameters[name]

    def get(self, name: str, default: Any = None) -> Any:
        return self.parameters.get(name, default)


@dataclass(frozen=True)
class StoredObject:
    """An object. Its `tag` has no quotes."""

    body: bytes
    tag: str
    written: datetime
    metadata: Mapping[str, str]


@dataclass
class _Upload:
    bucket: str
    key: str
    began: datetime
    parts: dict[int, bytes] = field(default_factory=dict)


class S3Server:
    """Thread-safe.

    Attributes:
        buckets: The objects of each bucket, by their keys.
        policies: The IAM policy of each user, as `storage.rights.aws_policy` makes it. A user
            whose policy is None may do everything.
        is_full: Whether writes fail for lack of room.
        page_keys: The most keys in a page. A server may always list fewer than were asked for.
    """

    def __init__(
        self, dialect: Dialect, now: Callable[[], datetime] = lambda: datetime.now(UTC)
    ) -> None:
        self.dialect = dialect
        self.buckets: dict[str, dict[str, StoredObject]] = {}
        self.policies: dict[str, Mapping[str, Any] | None] = {OPERATOR: None}
        self.is_full = False
        self.page_keys = _MAX_PAGE_KEYS
        self._now = now
        self._lock = threading.Lock()
        self._uploads: dict[str, _Upload] = {}
        self._upload_numbers = itertools.count(1)

    def handle(self, request: S3Request) -> Answer:
        """Carry out a request. Raises S3Error."""
        if request.user not in self.policies:
            raise S3Error(403, "InvalidAccessKeyId", "The access key does not exist")
        with self._lock:
            if request.operation != "create_bucket" and request["Bucket"] not in self.buckets:
                raise S3Error(404, "NoSuchBucket", "The specified bucket does not exist")
            if action := _ACTIONS[request.operation]:
                self._check_right(request, action, request.get("Key", request.get("Prefix", "")))
            return getattr(self, f"_{request.operation}")(request)

    def make_denial(self, action: str) -> S3Error:
        """Return the answer to a user who lacks the right to `action`."""
        if self.dialect.names_refused_action:
            return S3Error(403, "AccessDenied", f"User is not authorized to perform: {action} here")
        return S3Error(403, "AccessDenied", "Access Denied")

    def _check_right(self, request: S3Request, action: str, key: str) -> None:
        policy = self.policies[request.user]
        if policy is None:
            return
        resource = f"arn:aws:s3:::{request['Bucket']}"
        if "Bucket" not in action:
            resource += f"/{key}"
        for statement in policy["Statement"]:
            prefixes = statement.get("Condition", {}).get("StringLike", {}).get("s3:prefix", ["*"])
            if (
                any(fnmatchcase(action, pattern) for pattern in statement["Action"])
                and any(fnmatchcase(resource, pattern) for pattern in statement["Resource"])
                and any(fnmatchcase(key, pattern) for pattern in prefixes)
            ):
                return
        raise self.make_denial(action)

    # Buckets

    def _head_bucket(self, _: S3Request) -> Answer:
        return {}

    def _create_bucket(self, request: S3Request) -> Answer:
        if request["Bucket"] in self.buckets:
            raise S3Error(409, "BucketAlreadyOwnedByYou")
        self.buckets[request["Bucket"]] = {}
        return {}

    def _delete_bucket(self, request: S3Request) -> Answer:
        if self.buckets[request["Bucket"]]:
            raise S3Error(409, "BucketNotEmpty")
        del self.buckets[request["Bucket"]]
        return {}

    # Objects

    def _find_object(self, request: S3Request) -> StoredObject:
        stored = self.buckets[request["Bucket"]].get(request["Key"])
        if stored is not None:
            return stored
        if self.dialect.hides_missing_keys:
            self._check_right(request, "s3:ListBucket", request["Key"])
        raise S3Error(404, "NoSuchKey", "The specified key does not exist")

    def _head_object(self, request: S3Request) -> Answer:
        stored = self._find_object(request)
        return {
            "ContentLength": len(stored.body),
            "ETag": f'"{stored.tag}"',
            "LastModified": stored.written.replace(microsecond=0),
            "Metadata": dict(stored.metadata),
        }

    def _get_object(self, request: S3Request) -> Answer:
        body = self._find_object(request).body
        if byte_range := re.fullmatch(r"bytes=(\d+)-(\d+)", request.get("Range", "")):
            body = body[int(byte_range[1]) : int(byte_range[2]) + 1]
            if not body:
                raise S3Error(416, "InvalidRange")
        return self._head_object(request) | {"Body": body, "ContentLength": len(body)}

    def _put_object(self, request: S3Request) -> Answer:
        self._check_conditions(request)
        body = request.get("Body", b"")
        return self._store(request, body, _hash(body))

    def _check_conditions(self, request: S3Request) -> None:
        dialect = self.dialect
        stored = self.buckets[request["Bucket"]].get(request["Key"])
        if_match = request.get("IfMatch")
        if if_match is None and request.get("IfNoneMatch") is None:
            return
        is_overtaken = stored and request.began and stored.written > request.began
        if is_overtaken and dialect.reports_conflicts:
            raise S3Error(409, "ConditionalRequestConflict")
        if if_match is None:
            is_met = stored is None
        elif stored is None:
            if dialect.if_match_of_missing_key == 404:
                raise S3Error(404, "NoSuchKey", "The specified key does not exist")
            is_met = dialect.if_match_of_missing_key == 200
        elif if_match == stored.tag:
            is_met = dialect.matches_bare_tag
        else:
            is_met = if_match == f'"{stored.tag}"' and dialect.matches_quoted_tag
        if not is_met:
            raise S3Error(412, "PreconditionFailed", "A precondition does not hold")

    def _store(self, request: S3Request, body: bytes, tag: str) -> Answer:
        if self.is_full and self.dialect.full_answer:
            raise S3Error(*self.dialect.full_answer)
        stored = StoredObject(body, tag, self._now(), dict(request.get("Metadata", {})))
        self.buckets[request["Bucket"]][request["Key"]] = stored
        return {"ETag": f'"{tag}"'}

    def _delete_object(self, request: S3Request) -> Answer:
        self.buckets[request["Bucket"]].pop(request["Key"], None)
        return {}

    def _delete_objects(self, request: S3Request) -> Answer:
        keys = [entry["Key"] for entry in request["Delete"]["Objects"]]
        if not 0 < len(keys) <= _MAX_PAGE_KEYS:
            raise S3Error(400, "MalformedXML")
        errors = []
        for key in keys:
            try:
                self._check_right(request, "s3:DeleteObject", key)
            except S3Error as error:
                errors.append({"Key": key, "Code": error.code, "Message": error.message})
            else:
                self.buckets[request["Bucket"]].pop(key, None)
        return {"Errors": errors} if errors else {}

    # Listings

    def _list_objects_v2(self, request: S3Request) -> Answer:
        after = bytes.fromhex(request.get("ContinuationToken", "")).decode()
        entries = self._list_entries(request, after or request.get("StartAfter", ""))
        page = entries[: min(int(request.get("MaxKeys", _MAX_PAGE_KEYS)), self.page_keys)]
        answer: Answer = {"IsTruncated": len(entries) > len(page), "KeyCount": len(page)}
        if page:
            answer["Contents"] = page
        if page and answer["IsTruncated"]:
            answer["NextContinuationToken"] = page[-1]["Key"].encode().hex()
        return answer

    def _list_object_versions(self, request: S3Request) -> Answer:
        entries = self._list_entries(request, after="")
        versions = [entry | {"IsLatest": True, "VersionId": "null"} for entry in entries]
        return {"IsTruncated": False, "Versions": versions}

    def _list_entries(self, request: S3Request, after: str) -> list[Answer]:
        prefix = request.get("Prefix", "")
        objects = self.buckets[request["Bucket"]]
        entries = []
        for key in sorted(key for key in objects if key.startswith(prefix) and key > after):
            stored = objects[key]
            milliseconds = stored.written.microsecond // 1000 * self.dialect.lists_milliseconds
            written = stored.written.replace(microsecond=1000 * milliseconds)
            entries.append({"Key": key, "Size": len(stored.body), "LastModified": written})
        return entries

    # Uploads in parts

    def _create_multipart_upload(self, request: S3Request) -> Answer:
        upload_id = f"upload-{next(self._upload_numbers)}"
        self._uploads[upload_id] = _Upload(request["Bucket"], request["Key"], self._now())
        return {"UploadId": upload_id}

    def _find_upload(self, request: S3Request) -> _Upload:
        if request["UploadId"] not in self._uploads:
            raise S3Error(404, "NoSuchUpload")
        return self._uploads[request["UploadId"]]

    def _upload_part(self, request: S3Request) -> Answer:
        self._find_upload(request).parts[int(request["PartNumber"])] = request["Body"]
        return {"ETag": f'"{_hash(request["Body"])}"'}

    def _complete_multipart_upload(self, request: S3Request) -> Answer:
        upload = self._find_upload(request)
        parts = []
        for entry in request["MultipartUpload"]["Parts"]:
            part = upload.parts.get(int(entry["PartNumber"]))
            if part is None or _hash(part) != entry["ETag"].strip('"'):
                raise S3Error(400, "InvalidPart")
            parts.append(part)
        if any(len(part) < _MIN_PART_BYTES for part in parts[:-1]):
            raise S3Error(400, "EntityTooSmall")
        self._check_conditions(request)
        digests = bytes.fromhex("".join(map(_hash, parts)))
        answer = self._store(request, b"".join(parts), f"{_hash(digests)}-{len(parts)}")
        del self._uploads[request["UploadId"]]
        return answer

    def _abort_multipart_upload(self, request: S3Request) -> Answer:
        self._find_upload(request)
        del self._uploads[request["UploadId"]]
        return {}

    def _list_multipart_uploads(self, request: S3Request) -> Answer:
        prefix = request.get("Prefix", "")
        is_whole_key = bool(prefix) and not self.dialect.lists_uploads_by_prefix
        uploads = [
            {"Key": upload.key, "UploadId": upload_id, "Initiated": upload.began}
            for upload_id, upload in self._uploads.items()
            if upload.bucket == request["Bucket"]
            and (upload.key == prefix if is_whole_key else upload.key.startswith(prefix))
        ]
        return {"IsTruncated": False, "Uploads": uploads}


def _hash(body: bytes) -> str:
    return hashlib.md5(body, usedforsecurity=False).hexdigest()
