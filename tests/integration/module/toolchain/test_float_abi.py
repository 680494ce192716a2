"""Firmware that passes floats in either way links a module and gets its numbers."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from tests.support.toolchain.handmade import (
    DENSE,
    INTEGER,
    M4F,
    NAME,
    TARGETS,
    Handmade,
    compiled,
    tensor,
    unpacked,
)
from tinymlaas.contract.device import FloatAbi
from tinymlaas.contract.tensors import DType
from tinymlaas.module.toolchain import float_abi
from tinymlaas.module.verify.run import run_module

SOFTFP = TARGETS["m4f-softfp"]
# As a profile has it that names an FPU and no ABI.
UNUSED = M4F.model_copy(update={"float_abi": FloatAbi.SOFT})
# Floats inside, none that crosses the library's border: the helpers of the run-time ABI are no
# functions of libm.
HALVES = Handmade(
    """
#include <stdint.h>
#include <string.h>
int32_t hand_entry(uint8_t *arena) {
  float x;
  memcpy(&x, arena, sizeof x);
  const double wide = (double)x * 0.3;
  x = (float)(wide + (double)(int64_t)(x * 3e9f));
  memcpy(arena + 16, &x, sizeof x);
  return 0;
}
""",
    compiled((tensor("x", (1,), DType.FLOAT32, 0),), (tensor("y", (1,), DType.FLOAT32, 16),), 20),
)


def attributes(library: bytes, folder: Path) -> set[str]:
    path = folder / "library.a"
    path.write_bytes(library)
    command = ["arm-none-eabi-readelf", "-A", path]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return {line.strip() for line in said.splitlines() if "Tag_ABI_VFP_args" in line}


@pytest.mark.wide(every=3)
@pytest.mark.parametrize("module", [INTEGER, HALVES])
@pytest.mark.parametrize(
    ("built_for", "firmware"), [(M4F, SOFTFP), (SOFTFP, M4F), (UNUSED, M4F), (UNUSED, SOFTFP)]
)
def test_one_library_serves_both_float_abis(module, built_for, firmware, tmp_path, cache) -> None:
    library = module.build(built_for)
    assert library.neutral
    assert attributes(library.library, tmp_path) == {"Tag_ABI_VFP_args: compatible"}
    shapes = [each.spec for each in module.compiled.inputs]
    samples = [[np.full(spec.shape, 7, spec.dtype.value) for spec in shapes]]
    here = run_module(library, NAME, built_for, module.compiled, samples, cache=cache)
    there = run_module(library, NAME, firmware, module.compiled, samples, cache=cache)
    for one, other in zip(here.outputs[0], there.outputs[0], strict=True):
        assert np.array_equal(one, other)
        assert np.any(one)


@pytest.mark.parametrize("target", [M4F, SOFTFP, UNUSED])
def test_module_calling_libm_needs_a_library_per_float_abi(target, tmp_path) -> None:
    library = DENSE.build(target)
    assert not library.neutral
    other = float_abi.with_other_abi(target)
    assert other is not None
    assert attributes(library.library, tmp_path) != attributes(DENSE.build(other).library, tmp_path)
    archive, include = unpacked(library, tmp_path / "module")
    use = tmp_path / "use.c"
    use.write_text(f'#include "{NAME}.h"\nint main(void) {{ return {NAME}_invoke(); }}\n')
    command = ["arm-none-eabi-gcc", "-mcpu=cortex-m4", "-mthumb", "-mfpu=fpv4-sp-d16"]
    command += [f"-mfloat-abi={other.float_abi}", "--specs=nosys.specs", f"-I{include}"]
    refused = subprocess.run(
        [*command, use, archive, "-lm", "-o", tmp_path / "use"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert "uses VFP register arguments" in refused.stderr


def test_the_same_code_serves_softfp_through_adapters(cache) -> None:
    library, rng = DENSE.build(M4F), np.random.default_rng(0)
    samples = [[rng.random(each.spec.shape, np.float32) for each in DENSE.compiled.inputs]]
    here, there = (
        run_module(each, NAME, target, DENSE.compiled, samples, cache=cache).outputs[0]
        for each, target in ((library, M4F), (replace(library, library=library.other), SOFTFP))
    )
    assert np.any(here[0])
    assert all(map(np.array_equal, here, there))
    assert DENSE.build(M4F).other == library.other


@pytest.mark.parametrize("core", ["m0", "m3", "m4", "rv32imac", "avr5", "host"])
def test_core_without_an_fpu_has_a_single_float_abi(core) -> None:
    assert float_abi.with_other_abi(TARGETS[core]) is None
