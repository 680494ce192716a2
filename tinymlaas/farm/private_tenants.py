"""Remembers which tenants of a private farm were removed, and whose credentials were replaced.

A farm is *private* if it runs its own RabbitMQ and S3 servers. A tenant's passwords are derived
from a server's secret and a salt, so a new salt replaces them.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection
from datetime import UTC, datetime
from pathlib import Path

from pydantic import AwareDatetime, ValidationError

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.contract.job.order import TenantName
from tinymlaas.system import files

_FILE = "tenants.json"
_TOKEN_SUFFIX = ".api-token"  # noqa: S105 - of a file's name
_SALT_BYTES = 16


class TenantRecord(Model):
    """The `removed` tenants, and the salt that makes a tenant's passwords differ from its former.

    A tenant without a salt has its first passwords. `readded` says when a removed tenant came back.
    """

    removed: tuple[TenantName, ...] = ()
    salts: dict[TenantName, str] = {}
    readded: dict[TenantName, AwareDatetime] = omittable({})


def token_path(state: Path, tenant: str) -> Path:
    """Return the file with a tenant's token for the HTTP API."""
    return state / f"{tenant}{_TOKEN_SUFFIX}"


def tenants_with_tokens(state: Path) -> set[str]:
    """Return the tenants that the farm has served and that have not been removed."""
    return {path.name.removesuffix(_TOKEN_SUFFIX) for path in state.glob(f"*{_TOKEN_SUFFIX}")}


def known_tenants(state: Path) -> set[str]:
    """Return the tenants that the farm has served, also the removed ones."""
    return tenants_with_tokens(state) | {*_read_tenant_record(state / _FILE).removed}


def unknown_tenant_warnings(
    without: Collection[str], with_credentials: Collection[str]
) -> list[str]:
    """Return a warning for each tenant to remove that has no credentials, and so may be mistyped.

    It is no error: a tenant that signs in through an identity provider has no credentials here.
    """
    tenant_list = ", ".join(sorted(with_credentials)) or "none"
    return [
        f"warning: --without {tenant}: this farm has made no credentials for it, "
        f"only for: {tenant_list}"
        for tenant in without
        if tenant not in with_credentials
    ]


def check_no_former_token(state: Path, tenants: Collection[str], token_owners: set[str]) -> None:
    """Keep a token in the operator's own variable from working again when its tenant returns.

    Raises:
        UsageError: one of the `tenants` was removed, and is among the `token_owners`.
    """
    for tenant in _read_tenant_record(state / _FILE).removed:
        if tenant in tenants and tenant in token_owners:
            raise UsageError(
                f"--tenant {tenant}: TINYMLAAS_API_TOKENS still has a token of the removed tenant "
                "of that name: take it out"
            )


def check_not_removed(state: Path, tenant: str) -> None:
    """Keep a removed tenant from coming back just because it is the default one.

    Raises:
        UsageError: it was removed.
    """
    if (state / _FILE).is_file() and tenant in _read_tenant_record(state / _FILE).removed:
        raise UsageError(
            f"the tenant {tenant} was removed from this farm: name the tenants to serve with "
            f"--tenant, where --tenant {tenant} brings it back"
        )


def update_tenants(
    state: Path, served_tenants: Collection[str], without: Collection[str], renew: Collection[str]
) -> TenantRecord:
    """Remove the tenants `without`, discard their credentials and those of `renew`, and save that.

    A removed tenant that is among the `served_tenants` is served again, with new credentials.

    Raises:
        Failure: the record cannot be read or written.
    """
    path = state / _FILE
    replaced = sorted({*without, *renew})
    try:
        before = _read_tenant_record(path)
        returning = sorted({*before.removed} & {*served_tenants})
        record = TenantRecord(
            removed=tuple(sorted({*before.removed, *without} - {*served_tenants})),
            salts=before.salts | {tenant: secrets.token_hex(_SALT_BYTES) for tenant in replaced},
            readded=before.readded | dict.fromkeys(returning, datetime.now(UTC)),
        )
        for tenant in replaced:
            token_path(state, tenant).unlink(missing_ok=True)
        if record != before:
            files.replace(path, record.model_dump_json(indent=1).encode(), state)
    except OSError as error:
        raise Failure(
            f"cannot update {path}: {error.strerror or error}. Check the permissions of its "
            "folder, and the disk's free space"
        ) from error
    return record


def _read_tenant_record(path: Path) -> TenantRecord:
    try:
        return TenantRecord.model_validate_json(path.read_bytes())
    except FileNotFoundError:
        return TenantRecord()
    except ValidationError:
        raise Failure(
            f"{path} is damaged: restore it from a backup; without it, credentials that you have "
            "replaced or removed would work again"
        ) from None
