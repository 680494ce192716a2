"""A farm's processes load no library that they do not need."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.project.project import ROOT

HEAVY = {"ai_edge_litert", "numpy", "onnx", "onnxruntime", "tensorflow", "tflite", "tvm"}
CODE = """
import sys
import tinymlaas.scheduler.__main__
from tinymlaas.farm.environment import from_environment
from tinymlaas.farm.scheduler import default_pools
variables = {"TINYMLAAS_AMQP_URL": "amqp://x", "TINYMLAAS_S3_BUCKET": "x", "HOME": "/nonexistent"}
print(*default_pools(from_environment(variables)))
print(*sys.modules)
"""


@pytest.mark.full_setup  # only a compiler that is installed can be loaded
def test_starting_a_scheduler_loads_no_compiler() -> None:
    done = subprocess.run(
        [sys.executable, "-c", CODE], cwd=ROOT, capture_output=True, text=True, check=True
    )
    pools, modules = done.stdout.splitlines()
    assert "prepare" in pools.split()
    assert "tinymlaas.scheduler.core" in modules.split()
    assert "tinymlaas.module.exports.package" in modules.split(), "its image has no NumPy"
    assert not HEAVY & set(modules.split())
    assert not {
        name for name in modules.split() if name.startswith("tinymlaas.workers.compilers.tvm")
    }


def test_doctor_builds_its_job_request_without_numpy() -> None:
    code = """
import sys
sys.modules["numpy"] = None
from tinymlaas.client.diagnostics.doctor import sample_model
from tinymlaas.client.orders.compile_order import Options, make_http_order
options = Options("nucleo-l4r5zi", calibration=sample_model.make_calibration_samples())
order, files = make_http_order(b"a model", options)
print(order.calibration is not None, len(files))
"""
    said = subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True)
    assert said.split() == ["True", "2"]


def test_the_zygote_of_an_external_compiler_stays_small() -> None:
    modules = "tinymlaas.sandbox.zygote, tinymlaas.workers.compilers.external_job"
    code = f"import sys, {modules}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True).split()
    assert "tinymlaas.sandbox.encoder" in loaded
    assert not {*HEAVY, "pydantic"} & set(loaded)
