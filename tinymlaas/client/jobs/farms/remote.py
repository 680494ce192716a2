"""Connects a client to a remote farm, using RabbitMQ for messages and an S3 bucket for files."""

from __future__ import annotations

import copy
import threading
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.client.delivery.written_modules import OutputGuard, farm_overwrite_guard
from tinymlaas.client.jobs.farms.connection import BrokerConnection
from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.client.orders.model_files import Source
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.signing.trust import Trust, default_trust
from tinymlaas.storage import keys
from tinymlaas.storage.retention import MIN_RETENTION
from tinymlaas.system.settings import FarmSettings, from_environment

if TYPE_CHECKING:
    from tinymlaas.storage.s3 import S3Store

_REUSE_UPLOAD_WITHIN = MIN_RETENTION / 2  # so that retention leaves it until its job has begun


class RemoteFarm:
    """A remote `Farm`, reached through RabbitMQ and S3. Connections are opened on first use."""

    def __init__(
        self, settings: FarmSettings, patience: float, store: S3Store | None = None
    ) -> None:
        """Give up on services that do not answer for `patience` seconds.

        `store` is the farm's store, if this process has opened it already.

        Raises:
            BrokerError: the broker's URL is malformed.
        """
        self.tenant = settings.tenant
        self.url = f"s3://{settings.bucket}"
        self._bucket = settings.bucket
        self.patience = patience
        self.remarks: list[str] = []
        self.connection = BrokerConnection(settings.amqp_url, settings.prefix, patience)
        self._endpoint = settings.endpoint
        self._guard = threading.Lock()
        self._store = store

    @property
    def store(self) -> S3Store:
        """The farm's S3 object store, opened on first use.

        Unlike a server, a client does not test it for conditional writes, because it makes none.

        Raises:
            StoreError: boto3 is missing, or the endpoint is malformed.
        """
        with self._guard:
            if self._store is None:
                from tinymlaas.storage.s3 import reopen_s3

                self._store = reopen_s3(self._bucket, endpoint=self._endpoint)
            return self._store

    def of_tenant(self, tenant: str) -> RemoteFarm:
        """Return the farm as `tenant` sees it, over the same connections."""
        other = copy.copy(self)
        other.tenant = tenant
        other.remarks = []
        other._store = self.store
        return other

    def wake_device_server(self) -> None:
        """Wake the tenant's device server through RabbitMQ, if that can be reached."""
        self.connection.wakes.wake(self.tenant)

    def read(self, key: keys.Key) -> bytes:
        """Download an object from the farm's S3 store; see `Farm.read`."""
        return self.store.get(key)

    def has(self, key: keys.Key) -> bool:
        """Return whether the farm's S3 store has an object; see `Farm.has`."""
        return self.store.head(key) is not None

    def make_order(self, model: Source, options: Options) -> CompileOrder:
        """Build a job's order, and upload the files that are not embedded in the request.

        Raises:
            UsageError: see `make_farm_order`.
            StoreError: a file cannot be uploaded.
        """
        order, files = make_farm_order(self.tenant, model, options)
        for content in files:
            digest = sha256(content) if isinstance(content, bytes) else content.digest
            key = keys.tenant_blob(self.tenant, digest)
            written = self.store.last_modified(key)
            if written is not None and datetime.now(UTC) - written <= _REUSE_UPLOAD_WITHIN:
                continue
            if isinstance(content, bytes):
                self.store.put(key, content)
            else:
                self.store.put_file(key, content.stream)
        return order

    def trust(self) -> Trust:
        """Return the trusted signing keys: those of TINYMLAAS_KEYRING, or else the user's own."""
        return default_trust(from_environment())

    def output_guard(self, module: Path, order: CompileOrder) -> OutputGuard | None:
        """Return the guard against overwriting another model's module; see `Farm.output_guard`."""
        return farm_overwrite_guard(module, order)
