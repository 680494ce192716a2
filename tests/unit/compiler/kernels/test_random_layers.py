"""Every kernel on every core, compared with NumPy: many random layers in one firmware."""

from __future__ import annotations

import zlib
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, random_layers, reference
from tests.support.pairwise import choose_count
from tinymlaas.compiler.kernels.choice.table import specialised_kernels
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.switches import Switches

FEW = 30
MANY = choose_count(60, long=200)


def _cases(kind: str, board: str, count: int) -> list[firmware.Case]:
    rng = np.random.default_rng(zlib.crc32(kind.encode()))
    cases = []
    for index in range(count):
        layer = random_layers.MAKERS[kind](rng)
        given = random_layers.inputs(rng, layer)
        limit = int(rng.choice([0, 64, 300])) if rng.random() < 0.2 else None
        target = firmware.BOARDS[board].target
        kernels = specialised_kernels(
            layer,
            f"k{index}",
            KernelContext(target, Switches("flash" if rng.random() < 0.3 else "latency")),
        )
        kernel = next((k for k in kernels if limit is None or k.scratch_bytes <= limit), None)
        if kernel is None:
            assert limit is not None or kind in ("pool", "add"), layer
            continue
        in_place = kernel.in_place and bool(rng.random() < 0.5)
        expected = reference.evaluate(layer, *given)
        cases.append(firmware.Case(kernel, given, expected, in_place))
    return cases


def _check(kind: str, board: str, count: int, folder: Path, optimise: str = "-O2") -> None:
    needed = firmware.BOARDS[board]
    cases = _cases(kind, board, count)
    assert len(cases) > count // 2
    answers = firmware.run(cases, needed, folder, optimise)
    assert len(answers) == len(cases)
    wrong = {
        case.kernel.function: answer
        for case, answer in zip(cases, answers, strict=True)
        if answer.wrong or answer.guards
    }
    assert not wrong


@pytest.mark.pairwise(each=2)
@pytest.mark.wide(every=3)
@pytest.mark.parametrize("kind", random_layers.MAKERS)
@pytest.mark.parametrize("board", firmware.BOARDS)
def test_kernels_are_exact_on_random_layers(kind, board, tmp_path):
    # The host is here for its sanitizers, which see every access only if none is optimised away.
    _check(kind, board, FEW, tmp_path, "-O0" if board == "host" else "-O2")


@pytest.mark.parametrize("kind", ["conv", "depthwise", "dense"])
def test_plain_c_fallback_for_dual_mac_is_exact(kind, tmp_path):
    answers = firmware.run(_cases(kind, "m4", 12), firmware.BOARDS["host"], tmp_path, "-O0")
    assert {(answer.wrong, answer.guards) for answer in answers} == {(0, 0)}


@pytest.mark.pairwise(each=1)
@pytest.mark.wide(every=3)
@pytest.mark.parametrize("optimise", ["-O0", "-Os"])
@pytest.mark.parametrize("kind", random_layers.MAKERS)
@pytest.mark.parametrize("board", ["m4"])
def test_kernels_are_exact_at_every_optimisation_level(kind, board, optimise, tmp_path):
    _check(kind, board, FEW, tmp_path, optimise)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("kind", random_layers.MAKERS)
@pytest.mark.parametrize("board", firmware.BOARDS)
def test_many_random_layers_are_exact(kind, board, tmp_path):
    _check(kind, board, MANY, tmp_path)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("optimise", ["-O0", "-O1", "-Os", "-O3"])
@pytest.mark.parametrize("kind", random_layers.MAKERS)
@pytest.mark.parametrize("board", [name for name in firmware.BOARDS if name != "host"])
def test_kernels_are_exact_at_every_optimisation_level_on_every_core(
    kind, board, optimise, tmp_path
):
    _check(kind, board, FEW, tmp_path, optimise)
