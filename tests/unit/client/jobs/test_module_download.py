"""What a client says of a module that it cannot download."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.storage.stored_modules import SIGNER, keys_in, store_module, sweep_years_later
from tinymlaas.client.jobs.module_download import load, trust_single_key
from tinymlaas.client.jobs.pins import Pins
from tinymlaas.contract.client_errors import NoModule
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.storage.memory import MemoryStore


def test_a_module_that_is_gone_is_not_called_unsigned() -> None:
    store = MemoryStore()
    module = f"tenants/acme/modules/{store_module(store, 'net').digest}/module.zip"
    job = JobStatus(job_id="net", tenant="acme", status=JobState.DONE, module=module)
    sweep_years_later(store)
    with pytest.raises(NoModule, match="module of job net is no longer in the store"):
        load(store.get, job, trust_single_key(SIGNER.public_key.pem, job))
    farm: Any = SimpleNamespace(store=store, tenant="acme", has=keys_in(store).__contains__)
    with pytest.raises(NoModule, match="no longer in the store: submit it with a new id"):
        Pins(farm, lambda _: job).add("net")
