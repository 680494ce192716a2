"""A store that is full is named as full, and can still be read and cleaned."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support import running
from tests.support.full_store import FULL_DISK, QUOTAS, full_store
from tests.support.storage.stored_modules import sweep_years_later
from tests.support.waiting import until
from tinymlaas.contract.job.faults import Cause
from tinymlaas.farm.services import seaweedfs
from tinymlaas.storage import keys
from tinymlaas.storage.port import StoreFull
from tinymlaas.storage.s3 import S3Store, open_s3

OLD, NEW = keys.blob_of(b"old"), keys.blob_of(b"new")


@pytest.mark.parametrize("answer", [FULL_DISK, *QUOTAS], ids=lambda answer: answer[1])
def test_full_store_opens_reports_being_full_and_can_be_swept(
    s3_store: S3Store, answer: tuple[int, str]
) -> None:
    s3_store.put(OLD, b"old")
    with full_store(running.s3_variables()["TINYMLAAS_S3_ENDPOINT"]) as proxy:
        proxy.answer, proxy.room = answer, 0
        store = open_s3(s3_store.bucket, endpoint=proxy.endpoint)
        for write in (store.put, store.put_if_absent):
            with pytest.raises(StoreFull, match=r"the store is full.*store gc") as caught:
                write(NEW, b"new")
            assert caught.value.fault.cause is Cause.STORE_FULL
        assert store.get(OLD) == b"old"
        assert sweep_years_later(store).removed == (OLD,)


@pytest.mark.slow
def test_seaweedfs_without_free_volumes_is_reported_as_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command, small = seaweedfs._server_command, ["-master.volumeSizeLimitMB=1", "-volume.max=3"]
    monkeypatch.setattr(seaweedfs, "_server_command", lambda ports: [*command(ports), *small])
    with seaweedfs.SeaweedFS(tmp_path) as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        store = open_s3("tinymlaas", endpoint=server.endpoint)
        store.put(OLD, b"old")

        def fill() -> None:
            data = os.urandom(300_000)
            store.put(keys.blob_of(data), data)

        with pytest.raises(StoreFull, match="the store is probably full"):
            until(fill)
        assert store.get(OLD) == b"old"
        assert OLD in sweep_years_later(store).removed
