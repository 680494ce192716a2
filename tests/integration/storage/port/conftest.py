import secrets
from collections.abc import Iterator

import pytest

from tests.support.fixtures import s3_store  # noqa: F401
from tests.support.minio import minio, minio_store  # noqa: F401
from tests.unit.project.project import ROOT
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.farm.services.weed_program import PROGRAM_VARIABLE
from tinymlaas.storage.s3 import S3Store, open_s3
from tinymlaas.system import guardian


@pytest.fixture(scope="module")
def conda_seaweedfs() -> Iterator[SeaweedFS]:
    """A private S3 server that runs conda-forge's `weed`, as a user would name it."""
    program = ROOT / ".cache/seaweedfs/bin/weed"
    if not program.exists():
        pytest.skip("no SeaweedFS from conda-forge: scripts/cluster-tools.sh")
    with guardian.scratch_folder("test-weed") as folder:
        server = SeaweedFS(folder)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(PROGRAM_VARIABLE, str(program))
            server.start()
        yield server
        server.stop()


@pytest.fixture
def conda_store(conda_seaweedfs: SeaweedFS, monkeypatch: pytest.MonkeyPatch) -> S3Store:
    for name, value in conda_seaweedfs.environment.items():
        monkeypatch.setenv(name, value)
    return open_s3(f"test-{secrets.token_hex(8)}", endpoint=conda_seaweedfs.endpoint)
