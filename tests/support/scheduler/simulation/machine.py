"""Stands in for what a worker has on its machine: compiler, signer, sandbox and disk."""

from __future__ import annotations

import errno
from pathlib import Path
from types import SimpleNamespace

from tests.support.scheduler.facts import compiler
from tests.support.scheduler.simulation.keys import make_signer
from tests.support.scheduler.simulation.schedule import Kind
from tests.support.scheduler.simulation.threads import current_process
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.module.signing.keys import LocalSigner, PublicKey, SignerUnavailable


def open_compiler(pool: str, _: object) -> SimpleNamespace | None:
    return None if pool == PREPARE_POOL else SimpleNamespace(describe=lambda: compiler(pool))


def open_signer(*_: object) -> tuple[None, Path]:
    """Return that the signer runs elsewhere."""
    return None, Path("signer.socket")


class SimulatedSigner:
    """Takes the place of a `RemoteSigner`."""

    def __init__(self, _: object = None) -> None:
        self._process = current_process()

    @property
    def public_key(self) -> PublicKey:
        return self._reach_key().public_key

    def sign(self, data: bytes) -> bytes:
        return self._reach_key().sign(data)

    def _reach_key(self) -> LocalSigner:
        process = self._process
        if process.world.has_fault(process.slot, Kind.NO_SIGNER):
            raise SignerUnavailable("the signer does not answer")
        return make_signer(process.role)


def check_disk() -> None:
    process = current_process()
    if process.world.has_fault(process.slot, Kind.FULL_DISK):
        raise OSError(errno.ENOSPC, "No space left on device")
