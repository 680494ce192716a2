"""A repeated write renews an object's age, and never takes another writer's object for its own."""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.retention import sweep
from tinymlaas.storage.s3 import S3Store

RECORD = keys.job_result("a", "1")
CONFLICT, EXISTS = 409, 412


def make_refusal(status: int, retries: int = 0) -> Exception:
    metadata = {"HTTPStatusCode": status, "RetryAttempts": retries}
    return ClientError({"Error": {}, "ResponseMetadata": metadata}, "PutObject")


def test_old_blob_that_is_stored_again_survives_the_sweep(tmp_path: Path) -> None:
    store = DirectoryStore(tmp_path)
    for data in (b"used", b"unused"):
        store.put(keys.blob_of(data), data)
        os.utime(store.path(keys.blob_of(data)), (0, 0))
    store.put(keys.blob_of(b"used"), b"used")
    assert sweep(store, timedelta(days=1), datetime.now(UTC)).removed == (keys.blob_of(b"unused"),)


@pytest.mark.parametrize("is_own", [True, False])
@pytest.mark.parametrize(
    "refusals", [[(EXISTS, 1)], [(CONFLICT, 0), (EXISTS, 0)]], ids=["lost answer", "conflict"]
)
def test_repeated_conditional_write_wins_only_if_the_object_is_its_own(
    refusals: list[tuple[int, int]], is_own: bool
) -> None:
    client = Mock()
    client.put_object.side_effect = [{}, *(make_refusal(*each) for each in refusals)]
    writes = client.put_object.call_args_list

    def head_object(**_: object) -> dict[str, Any]:
        return {"Metadata": writes[1 if is_own else 0].kwargs["Metadata"]}

    client.head_object = head_object
    store = S3Store(client, "bucket")
    assert store.put_if_absent(RECORD, b"{}")  # gives the metadata of another writer
    assert store.put_if_absent(RECORD, b"{}") == is_own
    assert {write.kwargs["IfNoneMatch"] for write in writes} == {"*"}
