"""Reads from the environment where a user's folders are, and where the farm is."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract import patterns
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.patterns import TENANT
from tinymlaas.system.secret_variables import is_set, read_secret
from tinymlaas.system.settings.store_move import move_store

STORE_VARIABLE = "TINYMLAAS_STORE"
KEYS_VARIABLE = "TINYMLAAS_KEYS"
COMPILERS_VARIABLE = "TINYMLAAS_COMPILERS"
SIGNER_VARIABLE = "TINYMLAAS_SIGNER"
KEYRING_VARIABLE = "TINYMLAAS_KEYRING"
CACHE_VARIABLE = "XDG_CACHE_HOME"

AMQP_VARIABLE = "TINYMLAAS_AMQP_URL"
AMQP_FILE_VARIABLE = "TINYMLAAS_AMQP_URL_FILE"
ENDPOINT_VARIABLE = "TINYMLAAS_S3_ENDPOINT"
BUCKET_VARIABLE = "TINYMLAAS_S3_BUCKET"
PREFIX_VARIABLE = "TINYMLAAS_QUEUE_PREFIX"
TENANT_VARIABLE = "TINYMLAAS_TENANT"
API_URL_VARIABLE = "TINYMLAAS_API_URL"
API_TOKEN_VARIABLE = "TINYMLAAS_API_TOKEN"  # noqa: S105 - the name of it
API_TOKEN_FILE_VARIABLE = "TINYMLAAS_API_TOKEN_FILE"  # noqa: S105 - the name of it
API_AUDIENCE_VARIABLE = "TINYMLAAS_API_AUDIENCE"
REQUIRED = (AMQP_VARIABLE, BUCKET_VARIABLE)
LOCAL_TENANT = patterns.LOCAL_TENANT
"""The tenant of all jobs and devices on the user's own machine."""

DEVICES_ADDRESS_VARIABLE = "TINYMLAAS_DEVICES_ADDRESS"
DEVICES_HOST_VARIABLE = "TINYMLAAS_DEVICES_HOST"
DEVICES_URL_VARIABLE = "TINYMLAAS_DEVICES_URL"
COAP_PORT = 5683
_NO_HOME = Path("/nonexistent")  # as in the entries of Debian's system users


@dataclass(frozen=True)
class Settings:
    """Folders of one user.

    `store` holds finished work, `toolchain_cache` objects that are built once a core, `keys`
    holds the signing keys, `compilers` are folders of compilers from outside. `signer` is the
    socket of a signer that runs elsewhere; without it each process that signs has its own.
    `keyring` says whose modules are trusted; without it the user's own keys are.
    """

    store: Path
    toolchain_cache: Path
    keys: Path
    compilers: tuple[Path, ...]
    signer: Path | None = None
    keyring: Path | None = None


def from_environment(environment: Mapping[str, str] = os.environ) -> Settings:
    """Read the user's store, cache, key and compiler folders from environment variables.

    Without a home, the default folders do not exist; only what writes there is refused.
    A store that still lies in the cache folder is moved to its default place.

    Raises:
        UsageError: Windows names no home folder, or the store cannot be moved.
    """
    cache = _xdg_folder(environment, CACHE_VARIABLE, ".cache")
    folders = environment.get(COMPILERS_VARIABLE, "").split(os.pathsep)
    store = store_folder(environment)
    if not environment.get(STORE_VARIABLE):
        move_store(cache / "store", store)
    return Settings(
        store=store,
        toolchain_cache=cache / "toolchain",
        keys=Path(
            environment.get(KEYS_VARIABLE) or _xdg_folder(environment, "XDG_CONFIG_HOME", ".config")
        ),
        compilers=tuple(Path(folder) for folder in folders if folder),
        signer=_optional_path(environment.get(SIGNER_VARIABLE)),
        keyring=_optional_path(environment.get(KEYRING_VARIABLE)),
    )


def store_folder(environment: Mapping[str, str]) -> Path:
    """Return the folder of the user's store. It holds devices' keys, so it is not in a cache."""
    if named_folder := environment.get(STORE_VARIABLE):
        return Path(named_folder)
    return data_folder(environment) / "store"


def data_folder(environment: Mapping[str, str]) -> Path:
    """Return tinymlaas's folder for what the user cannot make again."""
    return _xdg_folder(environment, "XDG_DATA_HOME", ".local/share")


def cache_folder(environment: Mapping[str, str]) -> Path | None:
    """Return tinymlaas's cache folder, or None if there is no home folder."""
    try:
        folder = _xdg_folder(environment, CACHE_VARIABLE, ".cache")
    except UsageError:
        return None
    return folder if environment.get("HOME") or _NO_HOME not in folder.parents else None


def _xdg_folder(environment: Mapping[str, str], variable: str, below_home: str) -> Path:
    """Return the ``tinymlaas`` folder under the XDG `variable`, or under its default in HOME."""
    return Path(environment.get(variable) or _home_folder(environment) / below_home) / "tinymlaas"


def _optional_path(text: str | None) -> Path | None:
    return Path(text) if text else None


def _home_folder(environment: Mapping[str, str]) -> Path:
    try:
        return Path(environment.get("HOME") or Path.home())
    except RuntimeError:  # a user without an entry in /etc/passwd, as in some containers
        if os.name == "posix":
            return _NO_HOME
        raise UsageError("there is no home folder: set HOME to a writable folder") from None


@dataclass(frozen=True)
class FarmSettings:
    """The services of one farm; AWS's usual variables are read by boto3 itself.

    `endpoint` None is AWS. `prefix` goes before all names on the broker, so that several farms may
    share one. `tenant` is whose jobs a client sends and asks for.
    """

    amqp_url: str
    bucket: str
    endpoint: str | None = None
    prefix: str = ""
    tenant: str = "default"


def is_farm_configured(environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether the environment points at a farm, even if some variables are missing."""
    return len(_missing_variables(environment)) < len(REQUIRED)


def _missing_variables(environment: Mapping[str, str]) -> list[str]:
    missing = [] if is_set(AMQP_VARIABLE, environment) else [AMQP_VARIABLE]
    return missing if environment.get(BUCKET_VARIABLE) else [*missing, BUCKET_VARIABLE]


def api_url(environment: Mapping[str, str] = os.environ) -> str | None:
    """Return the address of a farm's HTTP API, if `environment` names one."""
    return environment.get(API_URL_VARIABLE, "").strip() or None


def farm_from_environment(environment: Mapping[str, str] = os.environ) -> FarmSettings:
    """Read the farm's RabbitMQ and S3 addresses and the tenant from environment variables.

    Raises:
        UsageError: variables are missing, all of which are named, or malformed.
    """
    missing = _missing_variables(environment)
    if missing:
        raise UsageError(
            f"no farm: set {' and '.join(missing)}; 'tinymlaas farm up --private --state DIR' "
            "starts one here, and while it runs, '. DIR/env' sets them"
            + (f"; {API_URL_VARIABLE} is not enough for this" if api_url(environment) else "")
        )
    tenant = valid_tenant(environment.get(TENANT_VARIABLE) or "default", TENANT_VARIABLE)
    return FarmSettings(
        amqp_url=read_secret(AMQP_VARIABLE, environment),
        bucket=environment[BUCKET_VARIABLE].strip().removeprefix("s3://"),
        endpoint=environment.get(ENDPOINT_VARIABLE, "").strip() or None,
        prefix=prefix_from_environment(environment),
        tenant=tenant,
    )


def prefix_from_environment(environment: Mapping[str, str] = os.environ) -> str:
    """Return the prefix of the farm's RabbitMQ queue and exchange names.

    Raises:
        UsageError: it is malformed.
    """
    prefix = environment.get(PREFIX_VARIABLE, "")
    if not re.fullmatch(r"([a-z0-9][a-z0-9.-]{0,31})?", prefix):
        raise UsageError(f"{PREFIX_VARIABLE} must be up to 32 of a-z, 0-9, . and -, not '{prefix}'")
    return prefix


def valid_tenant(name: str, option_name: str) -> str:
    """Return `name` if it is a valid tenant name. `option_name` appears in the error.

    Raises:
        UsageError: the name is not valid.
    """
    if not re.fullmatch(TENANT, name):
        raise UsageError(f"{option_name} must be up to 32 of a-z, 0-9 and -, not '{name[:80]}'")
    return name
