"""The networks of `benchmarks/networks.py` are real work, and another seed gives other sizes."""

from __future__ import annotations

import subprocess
import sys

import numpy as np
import pytest

from tests.support.compiler.operators.running import Oracle
from tests.support.project.project import ROOT
from tinymlaas.models.graph import from_tflite


@pytest.fixture(scope="module")
def seeds(tmp_path_factory):
    """The files of seeds 1, 1 and 2, by family."""
    made = []
    for seed in "112":
        folder = tmp_path_factory.mktemp("networks")
        script = ROOT / "benchmarks" / "networks.py"
        subprocess.run([sys.executable, script, folder, "--seed", seed], check=True)
        made.append({path.stem: path.read_bytes() for path in folder.iterdir()})
    return made


def test_seed_determines_benchmark_network_sizes(seeds):
    first, again, other = seeds
    assert len(first) == 13
    assert first == again
    for name in first:
        shapes = [[t.shape for t in from_tflite.read(s[name]).tensors()] for s in (first, other)]
        assert shapes[0] != shapes[1], name


def test_benchmark_networks_run_in_tflm_and_depend_on_their_input(seeds):
    rng = np.random.default_rng(0)
    for name, data in seeds[0].items():
        graph, oracle = from_tflite.read(data), Oracle(data)
        tensor = graph.inputs[0]
        limits = np.iinfo(str(tensor.dtype))
        given = [rng.integers(limits.min, limits.max, tensor.shape), np.zeros(tensor.shape)]
        one, two = (oracle.run([each.astype(limits.dtype)], 1)[0] for each in given)
        assert not np.array_equal(one, two), name
