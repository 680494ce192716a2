"""Writes the files of variables that a farm's clients load into their shell."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from pathlib import Path

from tinymlaas.farm.private_servers import NO_PROXY_VARIABLES
from tinymlaas.storage import s3_options
from tinymlaas.storage.seaweedfs_compaction import MASTER_VARIABLE
from tinymlaas.system import files, settings, tls
from tinymlaas.system.secret_variables import AWS_SECRETS, FILE_SUFFIX, STORE_SECRETS

OPERATORS_ENV_FILE = "operator.env"
NO_AWS_SUFFIX = ".no-aws"
# The variables that the environment files pass on to the farm's clients.
_CLIENT_VARIABLES = (
    settings.AMQP_VARIABLE,
    settings.ENDPOINT_VARIABLE,
    settings.BUCKET_VARIABLE,
    settings.PREFIX_VARIABLE,
    settings.TENANT_VARIABLE,
    settings.KEYRING_VARIABLE,
    settings.API_TOKEN_VARIABLE,
    settings.DEVICES_URL_VARIABLE,
    MASTER_VARIABLE,
    *s3_options.VARIABLES,
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    *NO_PROXY_VARIABLES,
    # Present only if the user has set them, and then empty, so that the values above count.
    *(name + FILE_SUFFIX for name in (settings.AMQP_VARIABLE, *AWS_SECRETS, *STORE_SECRETS)),
    tls.CA_VARIABLE,
)


def select_client_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return those variables of `environment` that a farm's client needs."""
    values = {name: environment[name] for name in _CLIENT_VARIABLES if name in environment}
    values.setdefault(settings.PREFIX_VARIABLE, "")
    for name in (*STORE_SECRETS, s3_options.REGION_VARIABLE):  # empty, they undo an earlier file
        values[name] = environment.get(name, "")
    return values


def write_env_files(path: Path, values: Mapping[str, str]) -> None:
    """Write a client's variables to `path` atomically, readable only by the owner.

    A second file leaves AWS's variables alone, for a client that also uses a bucket of its own.
    """
    for file, variables in ((path, values), (_no_aws_path(path), _rename_aws(values))):
        lines = (f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
        files.replace(file, "".join(lines).encode(), file.parent)


def delete_env_files(path: Path) -> None:
    """Delete what `write_env_files` has written for `path`."""
    path.unlink(missing_ok=True)
    _no_aws_path(path).unlink(missing_ok=True)


def _no_aws_path(path: Path) -> Path:
    return path.with_name(path.name + NO_AWS_SUFFIX)


def _rename_aws(values: Mapping[str, str]) -> dict[str, str]:
    """Return a client's variables with the store's login and region under our own names."""
    variables = {name: value for name, value in values.items() if not name.startswith("AWS_")}
    if not variables[STORE_SECRETS[0]]:
        for our_name, aws_name in zip(STORE_SECRETS, AWS_SECRETS, strict=True):
            variables[our_name] = values.get(aws_name, "")
    if not variables[s3_options.REGION_VARIABLE]:
        variables[s3_options.REGION_VARIABLE] = values.get("AWS_DEFAULT_REGION", "")
    return variables
