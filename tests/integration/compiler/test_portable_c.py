"""The C of our own kernels compiles without a warning, with gcc and clang, and without GNU C."""

from __future__ import annotations

import re
import subprocess
from functools import cache

import pytest

from tests.integration.compiler.cores import shared
from tests.support.compiler.float_builds import ALL
from tests.support.compiler.onnx_networks import quantised
from tests.support.compiler.operators import hybrid_cases, random_int16
from tests.support.compiler.operators.core_cases import CASES, TARGETS
from tests.support.compiler.operators.random_cases import draw, merged
from tests.support.compiler.operators.random_pools_and_sums import add
from tests.support.compiler.operators.running import Module, Oracle, assert_equal
from tests.support.project.project import ROOT
from tests.support.random_trees import Ensembles
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.models.file_check import check_format
from tinymlaas.models.sample_inputs import golden_inputs
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.cflags import machine_flags
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.workers.compilers.native.with_tvm import generate

CORES = {**TARGETS, "msp430": CapabilityClass(core=Core.MSP430, cpu="msp430f5529")}
TRIPLES = {
    "rv32": "riscv32",
    "msp430": "msp430",
    **dict.fromkeys(("m0+", "m4", "m55"), "arm-none-eabi"),
}
STRICT = ["-std=c11", "-Wall", "-Wextra", "-Wconversion", "-Werror"]
GCC_TUNING = ("-fno-schedule-insns", "-fno-move-loop-invariants")  # for less stack
MODELS = {
    "cnn": lambda: [ALL["residual"](), quantised(ALL["residual"]())],
    "floats": lambda: [make() for make in ALL.values()],
    "dynamic range": lambda: [case.data() for case in hybrid_cases.CASES.values()][::3],
    "int8": lambda: [merged([draw(case, 12)[-1] for case in CASES]).to_bytes()],
    "int16": lambda: [
        merged([draw(case, 3)[-1] for case in random_int16.CASES[n::3]]).to_bytes()
        for n in range(3)
    ],
    "trees": lambda: [
        inspect(Ensembles(seed, 8).model.SerializeToString(), "m").model for seed in (0, 1)
    ],
    "large": lambda: [shared("kws_int8")],
}


@cache
def models(kind: str) -> list[bytes]:
    return MODELS[kind]()


def output(*command) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def runs():
    for kind in MODELS:
        for core in CORES:
            marks = [] if kind == "cnn" and core in ("m0+", "m4") else [pytest.mark.slow]
            yield pytest.param(kind, core, marks=marks + [pytest.mark.shared] * (kind == "large"))


@pytest.mark.pairwise(each=2)
@pytest.mark.parametrize(("kind", "core"), list(runs()))
def test_kernels_compile_without_warnings(kind, core, tmp_path):
    target, toolchain = CORES[core], toolchain_for(CORES[core].core)
    variants = [{}, {"specialise": "off"}] if kind == "int8" else [{}]
    variants += [{"objective": "flash"}] if kind == "trees" else []
    for data, options in ((data, options) for data in models(kind) for options in variants):
        built = generate(data, check_format(data, "model"), target, options=options)
        flags = [*STRICT, *machine_flags(target), *built.cflags, built.write(tmp_path)]
        assert "-fno-strict-aliasing" not in flags
        if toolchain.compiler == "gcc":
            output(toolchain.path("gcc"), *toolchain.specs, *flags, "-O2", "-fsyntax-only")
        if core in TRIPLES:
            clang = [
                "clang",
                f"--target={TRIPLES[core]}",
                "-nostdlibinc",
                f"-isystem{toolchain_for(CORES['msp430'].core).headers}",
                *(flag for flag in flags if flag not in GCC_TUNING),
            ]
            output(*clang, "-O1", "-c", "-o", tmp_path / "model.o")
            output(*clang, "-fgnuc-version=0", "-pedantic", "-Wno-unused-function", "-fsyntax-only")
            parts = output(*clang, "-fgnuc-version=0", "-E").split("\n# ")
            plain = "".join(part for part in parts if str(tmp_path) in part.partition("\n")[0])
            assert "model_run" in plain
            # The excepted built-ins are what the macros of clang's standard and Arm headers become.
            assert not re.findall(
                r"__asm|__attribute__|__builtin_(?!inff|nanf|arm_mve|arm_ssat)\w+|#pragma", plain
            )


@pytest.mark.parametrize(
    "name",
    [
        "digits",
        *(pytest.param(case, marks=pytest.mark.slow) for case in (*CASES[:3], add)),
        *(pytest.param(n, marks=[pytest.mark.slow, pytest.mark.shared]) for n in ("ic", "vww")),
    ],
)
def test_helium_kernels_equal_tflm_as_plain_c(name, tmp_path):
    if name == "digits":
        data = (ROOT / "examples" / "digits" / "digits_int8.tflite").read_bytes()
    else:
        data = merged(draw(name, 60)[-25:]).to_bytes() if callable(name) else shared(f"{name}_int8")
    built, found = (
        generate(data, check_format(data, "m"), CORES["m55"], "m"),
        inspect(data, "m").summary,
    )
    assert "NN_HELIUM" in built.source
    module, oracle = Module(built, tmp_path, ("-O0", "-Wconversion")), Oracle(data)
    for sample in golden_inputs(found, 2):
        assert_equal(module.run(sample), oracle.run(sample, len(found.outputs)))
