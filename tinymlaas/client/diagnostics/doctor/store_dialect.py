"""Tries the S3 server's conditional writes as a scheduler does, with the caller's credentials.

S3 servers differ in how they take such writes. That behaviour is called the server's dialect.
"""

from __future__ import annotations

from tinymlaas.client.jobs.timeouts import run_within
from tinymlaas.contract.job.faults import Cause, StoreFault
from tinymlaas.storage.port import StoreUnavailable
from tinymlaas.storage.s3 import reopen_s3
from tinymlaas.storage.s3_dialect import PROBE_FOLDER, S3Dialect, learn_dialect
from tinymlaas.system.settings import farm_from_environment

_ANSWER_SECONDS = 15.0


def try_store_dialect(tenant: str | None) -> S3Dialect:
    """Return the dialect of the configured store. `tenant` overrides the environment's.

    Raises:
        StoreError: the store refuses the probe, or does not answer.
    """
    farm = farm_from_environment()
    store = reopen_s3(farm.bucket, endpoint=farm.endpoint)

    def learn() -> S3Dialect:
        try:
            return learn_dialect(store.client, store.bucket, store.prefix + PROBE_FOLDER)
        except StoreFault as error:
            if error.fault.cause is not Cause.STORE_DENIED:
                raise
        # The only folder in which a tenant may also delete.
        tenant_folder = f"fleets/{tenant or farm.tenant}/{PROBE_FOLDER}"
        return learn_dialect(store.client, store.bucket, store.prefix + tenant_folder)

    timeout = StoreUnavailable(f"the S3 store has not answered within {_ANSWER_SECONDS:.0f} s")
    return run_within(_ANSWER_SECONDS, learn, timeout)
