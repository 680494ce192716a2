"""How the S3 servers that we know differ in the calls that the product makes."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Dialect:
    """The answers of one kind of server. The defaults are those of AWS's API reference.

    Attributes:
        server_header: What it calls itself.
        matches_quoted_tag: Whether ``If-Match`` may have the tag in quotes, as RFC 9110 has it.
        matches_bare_tag: Whether it may have the tag without them.
        if_match_of_missing_key: The status of such a write if there is no object; 200 creates it.
        reports_conflicts: Whether a conditional write gets 409 if another write of its key has
            ended since it began.
        hides_missing_keys: Whether a missing key is 403 for a user who may not list it.
        names_refused_action: Whether a 403 says which right is missing.
        lists_milliseconds: Whether listings have finer times than a HEAD.
        lists_uploads_by_prefix: If not, the ``Prefix`` of ListMultipartUploads is a whole key.
        full_answer: The status and code of a write for which there is no room.
    """

    server_header: str
    matches_quoted_tag: bool = True
    matches_bare_tag: bool = True
    if_match_of_missing_key: int = 404
    reports_conflicts: bool = False
    hides_missing_keys: bool = False
    names_refused_action: bool = False
    lists_milliseconds: bool = False
    lists_uploads_by_prefix: bool = True
    full_answer: tuple[int, str] | None = None


DIALECTS = {
    # API reference: PutObject (``If-Match``, ``If-None-Match``), GetObject ("Permissions").
    "aws": Dialect(
        "AmazonS3", reports_conflicts=True, hides_missing_keys=True, names_refused_action=True
    ),
    "seaweedfs": Dialect(
        "SeaweedFS 30GB 4.48",
        if_match_of_missing_key=412,
        full_answer=(500, "InternalError"),
    ),
    # cmd/object-handlers-common.go and cmd/api-errors.go of its release 2025-01-20.
    "minio": Dialect(
        "MinIO",
        if_match_of_missing_key=200,
        lists_milliseconds=True,
        lists_uploads_by_prefix=False,
        full_answer=(507, "XMinioStorageFull"),
    ),
    # RGW 16.2 compares the header with the stored tag, which has no quotes (rgw_rados.cc).
    "ceph": Dialect(
        "",
        matches_quoted_tag=False,
        if_match_of_missing_key=412,
        hides_missing_keys=True,
        lists_milliseconds=True,
        full_answer=(403, "QuotaExceeded"),
    ),
    # No server of that name: one that takes only what RFC 9110, 8.8.3 and 13.1.1, defines.
    "rfc-9110": Dialect("S3", matches_bare_tag=False, if_match_of_missing_key=412),
}
