"""The images, built from their Dockerfile, run as the pods of the chart with all its pools.

TINYMLAAS_TEST_TFLM and TINYMLAAS_TEST_CMSIS_NN name real source trees. Without them the images get
outlines, and the jobs that need a tree are skipped. TINYMLAAS_TEST_LAYERS names a folder that keeps
the layers for the next run; Buildah does not notice another tree, so empty it then.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from deploy import chart
from scripts.image_locks import IMAGES
from tests.integration.deploy.images import private_farm, trees
from tests.integration.deploy.images.buildah import Builder, Image, output
from tests.integration.deploy.kubernetes import programs
from tests.integration.deploy.pods.container import Container
from tests.integration.deploy.pods.farm import Farm, opened
from tests.support.optional import optional
from tests.support.project.project import DIGITS, ROOT
from tests.support.workers.compilers.tflm import fake_tree
from tinymlaas import Client
from tinymlaas.client.inference import modules
from tinymlaas.contract.device import Core
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.module.toolchain import float_abi
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.system import guardian
from tinymlaas.targets import catalog
from tinymlaas.targets.xtensa import rv32_stand_in_target

# Building all eleven images takes too long. The test of Compose builds and runs five of them.
pytestmark = [pytest.mark.slow, pytest.mark.exhaustive]

INT8, FLOAT = trees.MODEL, DIGITS / "digits.onnx"
M55 = "mps3-an547"
ADDED_POOLS = ("emx", "ethos-u", "fpga", "gpu", "iree")
TREES = trees.named_trees()
MAX_MB = {
    "scheduler": 215,
    "devices": 285,
    "worker-cmsis-nn": 1950,
    "worker-ethos-u": 1950,
    "worker-emx": 2000,
    "worker-fpga": 2650,
    "worker-iree": 2550,
    "worker-tflm": 3200,
    "worker-tvm": 2250,
    "private-farm": 3700,
    "worker-prepare": 1600,
}


def contexts(folder: Path) -> dict[str, Path]:
    output(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder / "wheel")
    (folder / "arm" / "Include").mkdir(parents=True)
    (folder / "arm" / "Include" / "arm_nnfunctions.h").touch()
    outlines = {"tflm": fake_tree.make(folder / "tflm"), "cmsis-nn": folder / "arm"}
    return {"wheel": folder / "wheel", **outlines, **TREES}


@pytest.fixture(scope="module")
def images() -> Iterator[dict[str, Image]]:
    if os.geteuid() != 0:
        pytest.skip(optional("needs root"))
    if not (shutil.which("buildah") and shutil.which("debootstrap")):
        pytest.skip("needs scripts/cluster-tools.sh")
    some = trees.prebuild_options(M55)
    with guardian.scratch_folder("images") as folder:
        builder = Builder(Path(os.environ.get("TINYMLAAS_TEST_LAYERS") or folder))
        file, given = ROOT / "deploy" / "images" / "Dockerfile", contexts(folder)
        try:
            yield {n: builder.build(file, given, IMAGE=n, TFLM_PREBUILD=some) for n in IMAGES}
        finally:
            builder.close()


def with_added_pools(folder: Path) -> Path:
    """Return an overlay of what the chart makes of its example `dev` with `ADDED_POOLS`."""
    chart.write(folder / "chart", {})
    values = ("-f", chart.CHART / "examples" / "dev.yaml")
    added = (f"--set=pools.{name}.enabled=true" for name in ADDED_POOLS)
    template = ("template", "farm", folder / "chart", "-n", "tinymlaas", "--skip-tests")
    (folder / "farm.yaml").write_text(programs.output("helm", *template, *values, *added))
    (folder / "kustomization.yaml").write_text("{namespace: tinymlaas, resources: [farm.yaml]}")
    return folder


@pytest.fixture(scope="module")
def farm(images: dict[str, Image], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Farm]:
    def in_image(name: str, container: Container) -> Container:
        image = images[name]
        return replace(
            container, root=image.root, variables={**image.variables, **container.variables}
        )

    overlay = with_added_pools(tmp_path_factory.mktemp("overlay"))
    with (
        guardian.scratch_folder("test-pods") as folder,
        opened(folder, overlay, None, in_image, added_pools=ADDED_POOLS) as f,
    ):
        yield f


@pytest.fixture
def client(farm: Farm, tmp_path: Path) -> Iterator[Client]:
    with farm.client(tmp_path) as made:
        yield made


def check_job(client: Client, out: Path, model: Path, board: str, compiler: str, **more) -> None:
    job = client.submit(model, board, compiler=compiler, **more)
    done = job.result(900)
    assert done.status is JobState.DONE, done.reasons
    module = Path(job.fetch(out / "out").module)
    checked = modules.verify(module, demands=modules.SignaturePolicy(require_sandbox=True))
    manifest = checked.archive.manifest
    assert manifest.compiler.name == compiler.partition("/")[0]
    levels = {"host": "measured", "wasm": "measured", "gpu": "host"}
    assert manifest.verification.level == levels.get(board, "simulated")


@pytest.mark.parametrize("name", IMAGES)
def test_container_image_is_small_and_has_no_build_leftovers(images, name):
    image = images[name]
    print(f"{name}: {image.size / 1e6:.0f} MB")
    assert image.size <= MAX_MB[name] * 1e6
    assert image.config["User"] == "10001:10001"
    history = ("-path", "*/.git/*", "!", "-name", "HEAD")  # that names the version of a tree
    unwanted = (*history, "-o", "-name", "pip", "-o", "-type", "f", "-perm", "/6000")
    assert output("find", image.root, *unwanted) == ""
    assert "pkg:pypi/tinymlaas@" in (image.root / "usr/share/tinymlaas/sbom.cdx.json").read_text()


def test_every_board_keeps_its_c_library(images):
    built_here = (each for each in catalog.all_boards() if each.core is not Core.CUSTOM)
    boards = [rv32_stand_in_target(each.capability_class()) for each in built_here]
    targets = [t for board in boards for t in (board, float_abi.with_other_abi(board)) if t]
    for target in (
        each for each in targets if not each.core.hosted and each.core is not Core.MSP430
    ):
        toolchain = toolchain_for(target.core)
        asked = (f"{toolchain.prefix}gcc", *toolchain.cflags(target), "-print-libgcc-file-name")
        gcc = ("chroot", images["worker-tvm"].root, *asked[:-1])
        assert f"/{output(*gcc, '-print-multi-directory')}/" in output(*gcc, asked[-1])


@pytest.mark.parametrize(
    "board",
    [
        *(M55, "rpi-pico", "esp32-c3-devkitm-1", "arduino-mega2560", "msp-exp430fr5994", "host"),
        *("raspberry-pi-4", "beaglebone-black", "banana-pi-f3", "wasm"),
    ],
)
def test_every_toolchain_and_simulator_works(client, tmp_path, board):
    check_job(client, tmp_path, INT8, board, "native")


def test_tvm_compiles_a_float_model(client, tmp_path):
    check_job(client, tmp_path, FLOAT, M55, "tvm/alone")


@pytest.mark.parametrize(
    ("pool", "model", "board"),
    [
        ("emx", FLOAT, "nucleo-l4r5zi"),
        ("ethos-u", INT8, "corstone-300-u55-128"),
        ("fpga", INT8, "icebreaker"),
        ("gpu", INT8, "gpu"),
        ("iree", INT8, "nucleo-l4r5zi"),
    ],
)
def test_an_added_pool_builds_and_verifies(client, tmp_path, pool, model, board):
    check_job(client, tmp_path, model, board, pool)


def test_container_images_can_quantise_a_model(client, tmp_path):
    more = {"calibration": DIGITS / "calibration_digits.npz", "quantised_only": True}
    check_job(client, tmp_path, FLOAT, "nucleo-l4r5zi", "native", **more)


def test_the_scheduler_serves_a_job_and_its_pages(farm, client, tmp_path):
    def curl(token, path, *more):
        url = f"http://{farm.pods['scheduler'].host}:9100{path}"
        return output("curl", "-fsS", "--noproxy", "*", "--oauth2-bearer", token, url, *more)

    token = farm.cluster.data("Secret", "tenant-acme")["api-token"]
    fields = ("job_id=web", "board=nucleo-l4r5zi", "compiler=native", f"model=@{INT8}")
    curl(token, "/v1/jobs", *(f"-F{each}" for each in fields), f"-Fdata=@{DIGITS}/test_digits.npz")
    assert client.result("web", 900).status is JobState.DONE
    assert curl(token, "/v1/jobs/web/module", "-o", tmp_path / "zip", "-w%{http_code}") == "200"
    for path in ("/", "/jobs/acme/web"):
        assert "acme" in curl(farm.cluster.data("Secret", "status-page")["token"], path)


def test_private_farm_image_works_as_documented(images, cli):
    private_farm.check(images["private-farm"], cli)


@pytest.mark.skipif("cmsis-nn" not in TREES, reason=optional(trees.NO_CMSIS_NN))
def test_container_image_includes_cmsis_nn_kernels(client, tmp_path):
    check_job(client, tmp_path, INT8, "nucleo-l4r5zi", "cmsis-nn/arm")


@pytest.mark.skipif("tflm" not in TREES, reason=optional(trees.NO_TFLM))
def test_new_pod_does_not_recompile_the_tflm_library(farm, client, tmp_path):
    for kernels in ("cmsis-nn", "reference"):
        check_job(client, tmp_path / kernels, INT8, M55, f"tflm/{kernels}")
    compiled = [each.read_bytes() for each in farm.pods["worker-tflm"].folder.rglob("*.o")]
    assert compiled, "the firmware's objects are kept there"
    assert not [each for each in compiled if b"tflite" in each]
