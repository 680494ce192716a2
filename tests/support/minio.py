"""A second real S3 server for slow tests: conda-forge's MinIO, with versions in its buckets."""

from __future__ import annotations

import contextlib
import secrets
import shutil
from collections.abc import Iterator

import pytest
import requests

from tests.support.ports import reserved_port
from tests.support.project.project import ROOT
from tinymlaas.farm.services.process import NotReady, ServerProcess
from tinymlaas.storage.s3 import S3Store, open_s3
from tinymlaas.system import guardian


@contextlib.contextmanager
def run_minio() -> Iterator[dict[str, str]]:
    """Run MinIO, and yield the variables that point at it."""
    program = shutil.which("minio", path=ROOT / ".cache/minio/bin") or shutil.which("minio")
    if program is None:
        pytest.skip("no minio: scripts/cluster-tools.sh")
    user, secret = "operator", secrets.token_hex(16)
    with guardian.scratch_folder("test-minio") as folder, reserved_port() as port:
        url = f"http://127.0.0.1:{port}"
        variables = {"MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": secret, "HOME": str(folder)}
        variables |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "PATH": "/usr/bin:/bin"}
        command = [program, "server", "--quiet", "--address", f"127.0.0.1:{port}", "data"]
        server = ServerProcess("minio", command, variables, folder)

        def probe() -> None:
            with requests.Session() as session:
                session.trust_env = False
                try:
                    session.get(f"{url}/minio/health/cluster", timeout=10).raise_for_status()
                except requests.RequestException as error:
                    raise NotReady(str(error)) from error

        server.start()
        try:
            server.await_ready(probe, 120)
            yield {
                "TINYMLAAS_S3_ENDPOINT": url,
                "AWS_ACCESS_KEY_ID": user,
                "AWS_SECRET_ACCESS_KEY": secret,
                "AWS_DEFAULT_REGION": "us-east-1",
            }
        finally:
            server.kill()


@pytest.fixture(scope="module")
def minio() -> Iterator[dict[str, str]]:
    """The variables of a MinIO that the tests of one file share."""
    with run_minio() as variables:
        yield variables


@pytest.fixture
def minio_store(minio: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> S3Store:
    """A store in a new bucket with versions; the environment points at its server."""
    for name, value in minio.items():
        monkeypatch.setenv(name, value)
    store = open_s3(f"test-{secrets.token_hex(8)}", endpoint=minio["TINYMLAAS_S3_ENDPOINT"])
    store.client.put_bucket_versioning(
        Bucket=store.bucket, VersioningConfiguration={"Status": "Enabled"}
    )
    return store


@pytest.fixture(params=["s3_store", pytest.param("minio_store", marks=pytest.mark.slow)])
def bucket(request: pytest.FixtureRequest) -> S3Store:
    """An empty store on each of the two servers."""
    return request.getfixturevalue(request.param)
