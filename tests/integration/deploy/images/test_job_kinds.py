"""Each kind of job runs in the images of `make images`, as the pods of the overlay dev."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from deploy.build_images import FARM_IMAGES, LOCAL_REGISTRY, LOCAL_TAG
from tests.integration.deploy.images.buildah import Builder
from tests.integration.deploy.images.default_images import build_default_images
from tests.integration.deploy.images.job_kinds import JOB_KINDS, FarmUser
from tests.integration.deploy.node import registry
from tests.integration.deploy.pods.container import Container
from tests.integration.deploy.pods.farm import TENANT, Farm, opened
from tests.integration.deploy.pods.manifests import overlay
from tests.support.optional import optional
from tinymlaas.system import guardian

# The test of a Compose farm's life runs the same jobs in the same images.
pytestmark = [pytest.mark.slow, pytest.mark.exhaustive]


@pytest.fixture(scope="module")
def farm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Farm]:
    if os.geteuid() != 0:
        pytest.skip(optional("needs root"))
    if not (shutil.which("buildah") and shutil.which("debootstrap")):
        pytest.skip("needs scripts/cluster-tools.sh")
    build_default_images(tmp_path_factory.mktemp("build"))
    with (
        contextlib.closing(Builder(registry.CACHE)) as builder,
        guardian.scratch_folder("test-pods") as folder,
    ):
        images = {
            name: builder.mount(f"{LOCAL_REGISTRY}/{name}:{LOCAL_TAG}") for name in FARM_IMAGES
        }

        def in_image(name: str, container: Container) -> Container:
            variables = {**images[name].variables, **container.variables}
            return replace(container, root=images[name].root, variables=variables)

        with opened(folder, overlay("dev"), None, in_image) as running_farm:
            yield running_farm


@pytest.fixture
def user(farm: Farm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FarmUser:
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "keys"))
    monkeypatch.setenv("no_proxy", "*")
    token = farm.cluster.data("Secret", f"tenant-{TENANT}")["api-token"]
    return FarmUser(f"http://{farm.pods['scheduler'].host}:9100", token, tmp_path)


@pytest.mark.parametrize("kind", JOB_KINDS)
def test_job_runs_in_the_real_images(user: FarmUser, kind: str) -> None:
    JOB_KINDS[kind](user)


def test_doctor_passes_every_pool(user: FarmUser, cli) -> None:
    variables = {"TINYMLAAS_API_URL": user.url, "TINYMLAAS_API_TOKEN": user.token, "no_proxy": "*"}
    report = cli("doctor", "--farm-only", "--json", **variables).json
    details = {finding["name"]: finding["detail"] for finding in report["findings"]}
    assert all(finding["ok"] for finding in report["findings"]), details
    assert "cmsis-nn/source" in details["pool cmsis-nn"]
    assert "tflm/source" in details["pool tflm"]
    assert details["pool prepare"].endswith("and trained one")


def test_the_sidecar_has_made_all_files_of_seaweedfs_synchronous(
    farm: Farm, user: FarmUser
) -> None:
    JOB_KINDS["native"](user)
    pod = farm.pods["seaweedfs"]
    if "ext4 or XFS" in pod.containers["durable-writes"].said():
        pytest.skip(optional("the temporary folder is on neither ext4 nor XFS"))
    files = [path for path in (pod.folder / "volumes" / "data").rglob("*") if path.is_file()]
    assert {".dat", ".idx", ".log"} <= {path.suffix for path in files}
    lines = subprocess.check_output(["lsattr", *files], text=True).splitlines()
    assert [line for line in lines if "S" not in line.split()[0]] == []
    assert pod.containers["durable-writes"].said() == ""
