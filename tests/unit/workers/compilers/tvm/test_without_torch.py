"""A job's first import of TVM leaves PyTorch alone, but importable."""

import subprocess
import sys

from tinymlaas.workers.compilers.built_in_table import BUILT_IN

_JOB = """
import importlib, sys
importlib.import_module(sys.argv[1])
assert "tvm" in sys.modules and "torch" not in sys.modules
import torch
"""


def test_tvm_starts_without_importing_torch(tmp_path):
    entries = (BUILT_IN["native"], BUILT_IN["tvm"])
    (first,) = {entry.preload[0] for entry in entries}
    (tmp_path / "torch.py").write_text("print('imported')")  # found before an installed one
    ran = subprocess.run(
        [sys.executable, "-c", _JOB, first], cwd=tmp_path, capture_output=True, check=False
    )
    assert (ran.returncode, ran.stdout.split()) == (0, [b"imported"]), ran.stderr
