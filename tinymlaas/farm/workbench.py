"""Opens what a task works with (compiler, store, signer), inside the task's own process.

The fork server imports this module's imports once, not once for each task.

A task's *workbench* is its `BuildTools`.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import boto3  # noqa: F401 - loaded here, before the forks

from tinymlaas.contract.errors import Failure
from tinymlaas.contract.patterns import PREPARE_POOL
from tinymlaas.contract.progress import Silent
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, pool_builder
from tinymlaas.module.signing.remote_signer import RemoteSigner
from tinymlaas.module.signing.result_keys import WorkerResultSigner
from tinymlaas.storage.keys import LOCAL_POOL
from tinymlaas.storage.s3 import reopen_s3
from tinymlaas.storage.s3_credentials import TemporaryCredentials
from tinymlaas.system.settings import Settings
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.compilers import registry


@dataclass(frozen=True)
class WorkbenchConfig:
    """What a task's process needs to open its compiler, store, folders and signer.

    `compiler` is None for a pool without one. `signer` is the signer's socket; the key itself stays
    with the signer.
    """

    compiler: str | None
    bucket: str
    endpoint: str | None
    own: Settings
    signer: Path | None
    # The worker's login to the store and the latency that it has measured, for the task to reuse.
    credentials: TemporaryCredentials | None = None
    store_latency: float = 0.0


class NoSigner:
    """The `Signer` of a pool that signs nothing."""

    @property
    def public_key(self) -> PublicKey:
        """Raise Failure, since this pool has no signing key."""
        raise Failure(
            "this pool has no signer, so it cannot build modules. Ask the farm's operator to "
            "check the pool's signing key"
        )

    def sign(self, data: bytes) -> bytes:
        """Raise Failure, since this pool cannot sign modules."""
        raise Failure(
            "this pool has no signer, so it cannot build modules. Ask the farm's operator to "
            "check the pool's signing key"
        )


def open_workbench(config: WorkbenchConfig) -> BuildTools:
    """Open the compiler, store and signer for a task. The worker has already checked the store.

    Raises:
        UsageError: the compiler was removed since.
    """
    name = config.compiler
    compilers = {} if name is None else registry.get_pool_compiler(name, config.own.compilers)
    signer = None if config.signer is None else RemoteSigner(config.signer)
    store = reopen_s3(
        config.bucket,
        endpoint=config.endpoint,
        lent=config.credentials,
        latency=config.store_latency,
    )
    return BuildTools(
        registry.CompilerRegistry(compilers, {}),
        WorkerResultSigner(name or PREPARE_POOL, signer, config.own).authenticate(store),
        signer or NoSigner(),
        config.own.toolchain_cache,
        # Progress is not displayed.
        Silent(),
        builder=LOCAL_BUILDER if name is None else pool_builder(name),
        pool=LOCAL_POOL if name is None else name,
    )
