"""A loader describes tensors by their own names, whatever characters these have."""

from __future__ import annotations

from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module.loaders import render_loader


def test_python_reads_the_name_that_the_model_has() -> None:
    name = 'größe 𠮷 """\\\n@NAME@'
    tensor = ArenaTensor(spec=TensorSpec(name=name, shape=(1, 2), dtype=DType.FLOAT32), offset=0)
    loader: dict[str, object] = {}
    exec(render_loader("interface.py", "net", [tensor], []), loader)
    assert loader["INPUTS"] == [{"name": name, "dtype": "float32", "shape": [1, 2]}]
