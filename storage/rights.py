"""Defines each role's rights in the bucket, as patterns of the keys in `storage.keys`.

`aws_policy` turns them into an AWS policy, `seaweedfs_actions` into the actions of a SeaweedFS
identity.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from tinymlaas.storage.s3_options import parse_bucket_location

_PROBE = ".probe/*"  # `storage.s3_probe` tests conditional writes there


@dataclass(frozen=True)
class Rights:
    """Patterns of the keys that may be read, written, listed and deleted; `*` matches any text.

    A role may ask whether its `own` keys exist. AWS requires the right to list them for that. Keys
    that roles share by digest are not among them: otherwise each role could find all models.
    """

    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    list: tuple[str, ...] = ()
    delete: tuple[str, ...] = ()
    own: tuple[str, ...] = ()
    all: bool = False  # also grants the rights on the bucket itself


def operator_rights() -> Rights:
    """Return all rights, including those on the bucket itself, to create it and clean it up."""
    return Rights(read=("*",), write=("*",), list=("*",), delete=("*",), all=True)


def scheduler_rights() -> Rights:
    """Return the rights to read everything, and to write uploads, modules for tenants, records and
    facts about pools, and the devices, rollouts and webhooks that arrive over HTTP.
    """
    written = ("blobs/*", "jobs/*", "pools/*", "races/*", "tenants/*", "fleets/*", _PROBE)
    listable = ("modules/*", "races/*", "fleets/*", "jobs/*", "tenants/*")
    # Only records that change as the farm runs. Uploads and tenants' modules are written once.
    deleted = ("jobs/*", "pools/*", "races/*", "fleets/*", _PROBE)
    hooks = ("webhooks/*",)
    return Rights(
        read=("*",),
        write=written + hooks,
        list=listable + hooks,
        delete=deleted + hooks,
        own=("*",),
    )


def worker_rights(pool: str) -> Rights:
    """Return the rights of a compiler's pool: to read models, and write its results and modules.

    It has no rights on tenants' objects.
    """
    pool_paths = tuple(f"{kind}/{pool}/*" for kind in ("actions", "references", "accuracies"))
    write = (*pool_paths, "modules/*", "blobs/*", _PROBE)
    return Rights(
        read=(*write, "models/*"),
        write=write,
        delete=(*pool_paths, _PROBE),
        own=(*pool_paths, _PROBE),
    )


def for_board_pool(pool: str) -> Rights:
    """Return the rights of a pool with real boards: to read modules and write its measurements."""
    pool_paths = (f"accuracies/{pool}/*", _PROBE)
    return Rights(
        read=(*pool_paths, "modules/*"), write=pool_paths, delete=pool_paths, own=pool_paths
    )


def for_prepare_pool() -> Rights:
    """Return the rights of the pool that inspects and quantises: to read and write models."""
    patterns = ("blobs/*", "models/*", "quantisations/*", _PROBE)
    pool_paths = ("models/*", "quantisations/*", _PROBE)
    return Rights(read=patterns, write=patterns, delete=pool_paths, own=pool_paths)


def tenant_rights(name: str) -> Rights:
    """Return the rights to upload files, to read what belongs to the tenant `name`, and to manage
    its fleet. The tenant's device server has the same.
    """
    fleet = f"fleets/{name}/*"
    tenant_paths = (f"tenants/{name}/*", f"jobs/{name}/*", fleet)
    listable = (fleet, f"tenants/{name}/history/*", f"tenants/{name}/usage/*")
    written = (f"tenants/{name}/blobs/*", fleet)
    return Rights(
        read=tenant_paths, write=written, list=listable, delete=(fleet,), own=tenant_paths
    )


def aws_policy(rights: Rights, bucket: str) -> dict[str, Any]:
    """Return the policy to attach to the role's user or role in AWS IAM.

    If `bucket` has a prefix, the policy allows no object outside it.
    """
    location = parse_bucket_location(bucket)
    bucket_arn = f"arn:aws:s3:::{location.bucket}"

    def statement(sid: str, actions: list[str], keys: tuple[str, ...]) -> dict[str, Any]:
        resources = [f"{bucket_arn}/{location.prefix}{key}" for key in keys]
        return {"Sid": sid, "Effect": "Allow", "Action": actions, "Resource": resources}

    statements: list[dict[str, Any]] = []
    if rights.all:
        actions = ["s3:ListBucketMultipartUploads" if location.prefix else "s3:*"]
        statements.append(
            {"Sid": "All", "Effect": "Allow", "Action": actions, "Resource": [bucket_arn]}
        )
    if rights.read:
        statements.append(statement("Read", ["s3:GetObject"], rights.read))
    if rights.write:
        put = ["s3:PutObject", "s3:AbortMultipartUpload"]
        statements.append(statement("Write", put, rights.write))
    if rights.delete:
        statements.append(statement("Delete", ["s3:DeleteObject"], rights.delete))
    listable = ["*"] if "*" in rights.own else sorted({*rights.list, *rights.own})
    if listable and (location.prefix or not rights.all):
        allowed = {"StringLike": {"s3:prefix": [location.prefix + pattern for pattern in listable]}}
        statements.append(
            {
                "Sid": "List",
                "Effect": "Allow",
                "Action": ["s3:ListBucket"],
                "Resource": [bucket_arn],
                "Condition": allowed,
            }
        )
    return {"Version": "2012-10-17", "Statement": statements}


def seaweedfs_actions(rights: Rights, bucket: str) -> list[str]:
    """Return the actions of the role's identity. SeaweedFS counts deleting as writing."""
    if rights.all:
        return ["Admin", "Read", "Write", "List", "Tagging"]
    verbs = {"Read": rights.read, "Write": rights.write, "List": rights.list}
    location = parse_bucket_location(bucket)
    root = f"{location.bucket}/{location.prefix}"
    return [f"{verb}:{root}{key}" for verb, keys in verbs.items() for key in keys]
