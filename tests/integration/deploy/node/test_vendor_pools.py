"""The pools `cmsis-nn` and `tflm` under a real kubelet, in images with the user's source trees.

Buildah does not notice another tree in a layer that it has kept: empty `registry.CACHE` then.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.deploy.images import trees
from tests.integration.deploy.node import registry
from tests.integration.deploy.node.farm import Farm, Version, installed
from tests.integration.deploy.node.node import SECONDS, opened
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas import HttpClient
from tinymlaas.client.inference import modules
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.module.signing.provenance import pool_builder
from tinymlaas.system import guardian
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree
from tinymlaas.workers.compilers.tflm.source_tree import TflmTree

TREES = trees.named_trees()
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not TREES, reason=optional(trees.NO_CMSIS_NN)),
]

BOARD = "mps2-an386"  # also that of `helm test`


@pytest.fixture(scope="module")
def farm(others: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Farm]:
    vendors = registry.vendor_images(TREES, trees.prebuild_options(BOARD))
    version = Version(ROOT, others | registry.our_images(ROOT) | vendors)
    with (
        guardian.scratch_folder("node") as folder,
        opened(folder, others["pause"]) as node,
        installed(node, tmp_path_factory.mktemp("administrator"), version) as running,
    ):
        yield running


def compile_and_verify(farm: Farm, compiler: str) -> JobStatus:
    """Have the farm compile the model, and check the module against the administrator's keyring."""
    client = HttpClient(f"http://{farm.address}:9100", farm.token("acme"), patience=300)
    done = client.submit(trees.MODEL, BOARD, compiler=compiler).result(SECONDS)
    assert done.status is JobState.DONE, done.reasons
    keyring = farm.folder / "farm-secrets" / "keys" / "keyring.json"
    checked = modules.verify(
        Path(client.fetch(done.job_id, farm.folder / done.job_id).module),
        demands=modules.SignaturePolicy(keyring=keyring, require_sandbox=True),
    )
    pool, made_by = compiler.partition("/")[0], checked.archive.manifest.compiler
    assert checked.builder == pool_builder(pool)
    tree = TflmTree(TREES[pool], TREES[pool]) if pool == "tflm" else CmsisNnTree(TREES[pool])
    assert made_by.version == tree.version, "the image has another tree than the one named"
    for each in done.candidates:
        farm.say(f"{each.compiler}/{each.kernels}: {each.status}, {each.cycles} cycles")
    return done


def test_helm_test_passes_with_vendor_pools(farm):
    logs = farm.follow("Check it").partition("POD LOGS")[2]
    print(logs)
    for pool in TREES:
        (line,) = (each for each in logs.splitlines() if f"pool {pool} " in each)
        assert "built and verified" in line


def test_cmsis_nn_builds_one_candidate(farm):
    (candidate,) = compile_and_verify(farm, "cmsis-nn/arm").candidates
    assert candidate.bit_exact


@pytest.mark.skipif("tflm" not in TREES, reason=optional(trees.NO_TFLM))
def test_tflm_pool_has_cmsis_nn_kernels_and_they_win(farm):
    done = compile_and_verify(farm, "tflm")
    assert {each.kernels: each.bit_exact for each in done.candidates} == {
        "cmsis-nn": True,
        "reference": True,
    }
    assert done.candidates[done.chosen].kernels == "cmsis-nn"
