import secrets
from collections.abc import Iterator

import pytest

from tests.integration.storage.contract.servers import REAL_SERVERS, ServerUnderTest
from tests.support.fixtures import s3_store  # noqa: F401
from tests.support.minio import minio, minio_store  # noqa: F401
from tinymlaas.storage.s3 import S3Store


@pytest.fixture(scope="module")
def conda_seaweedfs() -> Iterator[ServerUnderTest]:
    with REAL_SERVERS["conda-seaweedfs"]() as server:
        yield server


@pytest.fixture(scope="module")
def ceph() -> Iterator[ServerUnderTest]:
    with REAL_SERVERS["ceph"]() as server:
        yield server


@pytest.fixture
def conda_store(conda_seaweedfs: ServerUnderTest) -> S3Store:
    return conda_seaweedfs.open_store(location=f"test-{secrets.token_hex(8)}")


@pytest.fixture
def ceph_store(ceph: ServerUnderTest) -> S3Store:
    return ceph.open_store(location=f"test-{secrets.token_hex(8)}")
