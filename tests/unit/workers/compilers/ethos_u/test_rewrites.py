"""Operators that Vela would compute wrongly, or not at all, run on the NPU and equal TFLM."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.compiler.operators import options
from tests.support.compiler.operators.networks import KIND, conv, int32, weights_of
from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.graphs import SHAPE, layer
from tests.support.workers.compilers.ethos_u.running import equals_tflm, origins
from tinymlaas.contract.device import CapabilityClass, Core, MemoryKind, MemoryRegion
from tinymlaas.workers.compilers.ethos_u.compile_model import build

needs("ethosu", "ethos-u")
U55, U85 = "ethos-u55-128", "ethos-u85-256"


def grouped(groups: int, depth: int, filters: int, stride: int) -> Model:
    model = Model()
    x = model.input(T((1, 6, 8, groups * depth), *KIND))
    shape = 1, 6 // stride, 8 // stride, groups * filters
    weights = weights_of((groups * filters, 3, 3, depth)) // 8
    model.outputs.append(conv(model, x, weights, shape, stride=stride))
    return model


def resized(
    kind: str, sides: tuple[int, int], *, aligned: bool, centred: bool, batch: int = 1
) -> Model:
    """Return a model that resizes pictures of 5 by 3 pixels."""
    model = Model()
    picture = model.input(T((batch, 5, 3, 20), "int8", 0.05, -37))
    is_bilinear = kind == "BILINEAR"
    table = options.ResizeBilinearOptions if is_bilinear else options.ResizeNearestNeighborOptions
    result = T((batch, *sides, 20), "int8", 0.05, -37)
    how = table(aligned, centred)
    model.outputs.append(model.op(f"RESIZE_{kind}", [picture, int32(model, sides)], result, how))
    return model


@pytest.mark.parametrize("accelerator", [U55, U85])
def test_grouped_convolutions_run_on_the_npu(accelerator: str, tmp_path: Path) -> None:
    sizes = (2, 16, 16, 1), (7, 4, 5, 2), (3, 2, 1, 1), (20, 1, 1, 2), (20, 1, 2, 1)
    module = equals_tflm(merged([grouped(*size) for size in sizes]), accelerator, tmp_path)
    assert origins(module) == ["DRIVER"]


@pytest.mark.parametrize("accelerator", [U55, U85])
def test_pictures_are_doubled_on_the_npu(accelerator: str, tmp_path: Path) -> None:
    models = [
        resized(kind, (10, 6), aligned=False, centred=centred)
        for kind in ("BILINEAR", "NEAREST_NEIGHBOR")
        for centred in (False, True)
    ]
    assert origins(equals_tflm(merged(models), accelerator, tmp_path)) == ["DRIVER"]


@pytest.mark.parametrize(("accelerator", "cpu_steps"), [(U55, 4), (U85, 0)])
def test_only_a_u85_resizes_a_batch(accelerator: str, cpu_steps: int, tmp_path: Path) -> None:
    models = [
        resized(kind, (10, 6), aligned=False, centred=centred, batch=2)
        for kind in ("BILINEAR", "NEAREST_NEIGHBOR")
        for centred in (False, True)
    ]
    steps = origins(equals_tflm(merged([*models, grouped(1, 1, 1, 1)]), accelerator, tmp_path))
    assert sum(step != "DRIVER" for step in steps) == cpu_steps


def test_u85_resizes_only_by_powers_of_two(tmp_path: Path) -> None:
    models = [
        resized("BILINEAR", (17, 5), aligned=True, centred=False),
        resized("NEAREST_NEIGHBOR", (9, 9), aligned=True, centred=False),
        resized("BILINEAR", (40, 3), aligned=False, centred=True),
        resized("NEAREST_NEIGHBOR", (7, 4), aligned=False, centred=False),
    ]
    steps = origins(equals_tflm(merged(models), U85, tmp_path))
    assert [step for step in steps if step != "DRIVER"] == ["RESIZE_NEAREST_NEIGHBOR"]


def test_resizing_stays_on_the_cpu_where_the_npu_would_need_too_much_ram() -> None:
    picture = resized("BILINEAR", (10, 6), aligned=False, centred=False)
    data = merged([picture, grouped(1, 1, 1, 1)]).to_bytes()

    def build_for(ram_bytes: int, *, least_ram: bool = False) -> tuple[bool, int]:
        ram = MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=0x20000000, length=ram_bytes)
        target = CapabilityClass(core=Core.CORTEX_M3, accelerator=U55, memory=(ram,))
        module = build(data, "m", target, least_ram=least_ram, overlap=True)
        steps = module.built.program.steps
        return any("RESIZE" in step.origin for step in steps), module.shared

    is_on_cpu, npu_bytes = build_for(1 << 20)
    assert not is_on_cpu
    for is_on_cpu, cpu_bytes in build_for(6000), build_for(1 << 20, least_ram=True):
        assert is_on_cpu
        assert cpu_bytes < npu_bytes


@pytest.mark.parametrize("accelerator", [U55, U85])
def test_parts_of_a_split_stay_on_the_npu(accelerator: str, tmp_path: Path) -> None:
    model = Model()
    operands = layer(model), int32(model, [2, -1]), int32(model, -1)
    model.outputs += [model.add(T((*SHAPE[:3], depth), *KIND)) for depth in (2, 5)]
    model.operators.append(Op("SPLIT_V", operands, tuple(model.outputs)))
    assert origins(equals_tflm(model, accelerator, tmp_path)) == ["DRIVER"]


def test_u85_multiplies_two_tensors(tmp_path: Path) -> None:
    model = Model()
    left = model.input(T((2, 9, 20), "int8", 0.05, 3))
    right = model.input(T((2, 20, 18), "int8", 0.04, -20))
    result = T((2, 9, 18), "int8", 1.3, 1)
    how = options.BatchMatMulOptions(0, 0)
    model.outputs.append(model.op("BATCH_MATMUL", [left, right], result, how))
    assert origins(equals_tflm(model, U85, tmp_path)) == ["DRIVER"]
