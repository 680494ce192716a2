"""Lets a command on this machine use the farm's store, whether the farm runs or not."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any

from deploy.compose.project import Compose
from deploy.compose.state import (
    GATEWAY_SERVICE,
    S3_PORT,
    STORE_SERVICE,
    store_variables,
    write_store_keeper,
)
from deploy.compose.switches import GATEWAY_VARIABLE
from deploy.secrets import OPERATOR
from tinymlaas.contract.errors import Failure
from tinymlaas.storage import keys
from tinymlaas.storage.s3 import S3Store
from tinymlaas.system import settings

_START_SECONDS = 300


class LoginRefused(Failure):
    """The running store does not know the operator's password in `state`."""


@dataclass(frozen=True)
class StoreAccess:
    """The farm's bucket, and the variables with which ``tinymlaas store`` reaches it."""

    store: S3Store
    variables: Mapping[str, str]


@contextlib.contextmanager
def open_store(compose: Compose, state_folder: Path) -> Iterator[StoreAccess]:
    """Publish S3 on a free port of 127.0.0.1 until the context ends.

    If the farm is stopped, SeaweedFS runs alone for that time.

    Raises:
        LoginRefused: the store runs with other passwords.
        Failure: the store does not start.
    """
    with contextlib.ExitStack() as stack:
        # Two servers must never share the volume, so one that the engine restarts counts too.
        statuses = {item.status for item in compose.containers() if item.service == STORE_SERVICE}
        if not statuses & {"running", "restarting"}:
            write_store_keeper(state_folder)
            stack.enter_context(compose.temporary_container(STORE_SERVICE))
        options = [f"--publish=127.0.0.1::{S3_PORT}"]
        gateway = stack.enter_context(
            compose.temporary_container(GATEWAY_SERVICE, options, **{GATEWAY_VARIABLE: "1"})
        )
        address = compose.engine.output("port", gateway, f"{S3_PORT}/tcp")
        variables = store_variables(state_folder, OPERATOR, int(address.rpartition(":")[2]))
        client = _make_client(variables)
        bucket = variables[settings.BUCKET_VARIABLE]
        _await_bucket(client, bucket)
        yield StoreAccess(S3Store(client, bucket), variables)


def _make_client(variables: Mapping[str, str]) -> Any:
    import boto3
    from botocore.config import Config

    return boto3.client(
        "s3",
        endpoint_url=variables[settings.ENDPOINT_VARIABLE],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
        region_name=variables["AWS_DEFAULT_REGION"],
        config=Config(
            proxies={}, retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}
        ),
    )


def _await_bucket(client: Any, bucket: str) -> None:
    """Wait until objects can be read. SeaweedFS lists them before it has loaded their volumes."""
    from botocore.exceptions import BotoCoreError, ClientError

    deadline = time.monotonic() + _START_SECONDS
    while True:
        try:
            for entry in client.list_objects_v2(Bucket=bucket, Prefix=keys.POOLS).get(
                "Contents", ()
            ):
                client.get_object(Bucket=bucket, Key=entry["Key"])["Body"].read()
        except (BotoCoreError, ClientError) as error:
            status = getattr(error, "response", None) or {}
            if status.get("ResponseMetadata", {}).get("HTTPStatusCode") == HTTPStatus.FORBIDDEN:
                raise LoginRefused("the running store refuses this clone's password") from error
            if time.monotonic() > deadline:
                raise Failure(
                    f"the store has not started in {_START_SECONDS} s: {error}"
                ) from error
            time.sleep(1)
        else:
            return
