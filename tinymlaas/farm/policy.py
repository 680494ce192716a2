"""Reads the scheduler's limits and the tenants' shares from a small TOML file.

    waiting = 20000            # unfinished jobs a tenant may have
    total = 50000              # and all together
    build_seconds = 1500       # what one task may take
    retries = 5                # of a task whose store or broker was away
    board_seconds = 120        # how long a job waits for a real board that does not work
    wake_seconds = 300         # and for a pool's first worker after an upgrade
    tenants = ["acme", "lab"]  # only these are served; without it everybody is

    [monthly]                  # for each tenant; a class may have its own
    jobs = 10000
    build_seconds = "20h"
    bytes = "10GiB"

    [classes.gold]
    weight = 3                 # gets three times what others get while both wait
    tenants = ["acme"]

Tenants without a class have the class ``standard``, weight 1. Metrics have the class as a label.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

from pydantic import Field, ValidationError

from tinymlaas.contract.base import SECONDS, SIZE, Model
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import TenantName
from tinymlaas.contract.job.usage import MonthlyLimits
from tinymlaas.contract.toml_text import NotToml, load_toml
from tinymlaas.scheduler.jobs.admission import Policy

STANDARD = "standard"
_MAX_TOTAL = 55_000  # the broker delivers more than that at once, so that the rest can be refused
_MAX_CLASSES = 16  # each is the value of a metric's label


class _TenantClassConfig(Model):
    weight: Annotated[float, Field(gt=0, le=1000)] = 1.0
    tenants: tuple[TenantName, ...] = ()
    monthly: MonthlyLimits | None = None


class _PolicyFile(Model):
    waiting: Annotated[int, Field(ge=1, le=1_000_000)] = Policy.waiting
    total: Annotated[int, Field(ge=1, le=_MAX_TOTAL)] = Policy.total
    order_bytes: Annotated[int, Field(ge=1024, le=1 << 20), SIZE] = Policy.order_bytes
    total_bytes: Annotated[int, Field(ge=1 << 20), SIZE] = Policy.total_bytes
    build_seconds: Annotated[float, Field(gt=0, le=7 * 24 * 3600), SECONDS] = Policy.build_seconds
    worker_seconds: Annotated[float, Field(ge=10, le=3600), SECONDS] = Policy.worker_seconds
    board_seconds: Annotated[float, Field(ge=0, le=7 * 24 * 3600), SECONDS] = Policy.board_seconds
    wake_seconds: Annotated[float, Field(ge=0, le=7 * 24 * 3600), SECONDS] = Policy.wake_seconds
    retries: Annotated[int, Field(ge=0, le=100)] = Policy.retries
    tenants: tuple[TenantName, ...] | None = None
    monthly: MonthlyLimits = MonthlyLimits()
    classes: Annotated[
        dict[Annotated[str, Field(pattern=r"^[a-z][a-z0-9-]{0,31}$")], _TenantClassConfig],
        Field(max_length=_MAX_CLASSES),
    ] = {}


@dataclass(frozen=True)
class TenantClasses:
    """Maps each tenant to its service class in the scheduling policy."""

    names: Mapping[str, str] = field(default_factory=dict)

    def class_names(self) -> set[str]:
        """Return the names of all tenant classes, including ``standard``."""
        return {STANDARD, *self.names.values()}

    def class_of(self, tenant: str) -> str:
        """Return the service class of `tenant`, which is ``standard`` by default."""
        return self.names.get(tenant, STANDARD)


def read_policy(path: Path | None) -> tuple[Policy, TenantClasses]:
    """Return the policy in a file; the defaults if `path` is None.

    Raises:
        UsageError: it cannot be read or has mistakes, each with its place.
    """
    if path is None:
        return Policy(), TenantClasses()
    try:
        policy_file = _PolicyFile.model_validate(load_toml(path.read_bytes()))
    except OSError as error:
        raise UsageError(
            f"cannot read the policy {path}: {error.strerror or error}. Check the file's path and "
            "permissions"
        ) from error
    except NotToml as error:
        raise UsageError(
            f"the policy {path} is not valid TOML: {error}. Correct the file"
        ) from error
    except ValidationError as error:
        raise UsageError(*_format_validation_errors(path, error)) from error
    twice = _tenants_in_several_classes(policy_file)
    if twice:
        raise UsageError(
            f"the policy {path}: tenant {twice[0]} is in more than one class. Keep it in only one"
        )
    return _build_policy(policy_file), TenantClasses(
        {
            tenant: name
            for name, tenant_class in policy_file.classes.items()
            for tenant in tenant_class.tenants
        }
    )


def _build_policy(policy_file: _PolicyFile) -> Policy:
    return Policy(
        tenants=None if policy_file.tenants is None else frozenset(policy_file.tenants),
        weights={
            t: tenant_class.weight
            for tenant_class in policy_file.classes.values()
            for t in tenant_class.tenants
        },
        waiting=policy_file.waiting,
        total=policy_file.total,
        order_bytes=policy_file.order_bytes,
        total_bytes=policy_file.total_bytes,
        build_seconds=policy_file.build_seconds,
        worker_seconds=policy_file.worker_seconds,
        board_seconds=policy_file.board_seconds,
        wake_seconds=policy_file.wake_seconds,
        retries=policy_file.retries,
        monthly=policy_file.monthly,
        monthly_of={
            tenant: tenant_class.monthly
            for tenant_class in policy_file.classes.values()
            for tenant in tenant_class.tenants
            if tenant_class.monthly is not None
        },
    )


def _tenants_in_several_classes(policy_file: _PolicyFile) -> list[str]:
    members = [
        tenant for tenant_class in policy_file.classes.values() for tenant in tenant_class.tenants
    ]
    return sorted({tenant for tenant in members if members.count(tenant) > 1})


def _format_validation_errors(path: Path, error: ValidationError) -> list[str]:
    return [
        f"the policy {path}: {'.'.join(map(str, mistake['loc'])) or 'file'}: {mistake['msg']}"
        for mistake in error.errors()
    ]
