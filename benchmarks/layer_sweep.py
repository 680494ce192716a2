"""Sets the cycles of every operator beside a reasoned limit, and beside Arm's libraries.

    python benchmarks/layer_sweep.py [--cores m4,m55] [--types int8] [--shapes odd] [--only POOL]

Each layer is a model of its own in a small, an odd and a large shape, compiled by `native` for
`latency`, and checked against TFLM or LiteRT. Arm's kernels of integers need
TINYMLAAS_CMSIS_NN_ROOT, and those of floats --cmsis-dsp: PyPI's cmsisdsp, as in features.py.
The table ends with the layers that are furthest from their limit, and those that Arm's compute
faster. The exit status is 1 if a result is wrong, or if CMSIS-NN's kernel is faster. CMSIS-DSP is
only shown: it is built with -ffast-math, so it may reorder sums and drop a NaN, as we may not.

The limit counts only the instructions without which no kernel can do: multiplying, scaling, and
moving each tensor once. It has no loops, addresses or waits for flash, so twice the limit is good.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from itertools import product
from math import prod
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import cmsis_dsp_layers
import numpy as np

from tests.support.compiler.module_batch import Batches, Run
from tests.support.models.tflite import layer_cases
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.pipeline import assemble, to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import TflmReference, open_reference
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.cmsis_nn import arm_kernels
from tinymlaas.workers.compilers.cmsis_nn.calls import batch_matmul
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree, configured_tree

BOARDS = {"m0+": "rpi-pico", "m4": "nucleo-l4r5zi", "m55": "mps3-an547"}
BOARDS |= {"rv32": "esp32-c3-devkitm-1"}
_CALL_CYCLES = 30
_WORST = 10
_LINE = "{:<33} {:<8} {:<6} {:<5} {:>10} {:>9} {:>7} {:>10} {:>6}  {}"
_HEAD = ("layer", "type", "shape", "core", "cycles", "limit", "times", "Arm's", "ratio", "")


@dataclass(frozen=True)
class Prices:
    """The fewest cycles on one core; a tuple has those of 8 bits, int16 and float32."""

    mac: tuple[float, float, float]
    step: tuple[float, float, float]
    compare: tuple[float, float, float]
    byte: float


# M0+, RV32: a multiplication and an addition; floats in integers take four of each. Scaling takes
# four products on the M0+, and one on the others. M4: SMLAD, SSUB8 and SEL, words in one cycle.
# M55: a vector instruction of 16 bytes takes two cycles.
PRICES = {
    "m0+": Prices((2, 2, 8), (20, 20, 30), (3, 3, 6), 0.5),
    "m4": Prices((0.5, 0.5, 2), (4, 4, 1), (0.75, 1.5, 3), 0.25),
    "m55": Prices((0.125, 0.25, 0.5), (2, 2, 0.5), (0.25, 0.5, 1), 0.125),
    "rv32": Prices((2, 2, 8), (8, 8, 20), (2, 2, 5), 0.25),
}


@dataclass(frozen=True, eq=False)
class Case:
    """A model of one layer, an input, and what the reference makes of it."""

    names: tuple[str, str, str]
    data: bytes
    work: layer_cases.Written
    program: Program
    inputs: list[np.ndarray]
    expected: list[np.ndarray]
    exact: bool

    def limit(self, core: str) -> int:
        """Return the cycles that the layer needs at least."""
        prices = PRICES[core]
        n = {"int16": 1, "float32": 2}.get(self.names[1], 0)
        each = self.work.macs * prices.mac[n] + self.work.steps * prices.step[n]
        each += self.work.compared * prices.compare[n]
        moved = sum(array.nbytes for array in (*self.inputs, *self.expected))
        return round(_CALL_CYCLES + each * self.expected[0].size + prices.byte * moved)

    def is_right(self, run: Run) -> bool:
        """Return whether a module gave the reference's result: TFLM's integers to the bit."""
        got, wanted = (each[0].ravel().astype(float) for each in (run.outputs, self.expected))
        floats = self.expected[0].dtype.kind == "f"
        allowed = 1e-4 * abs(wanted).max() if floats else int(not self.exact)
        return bool(abs(got - wanted).max() <= allowed)


@dataclass(frozen=True)
class Row:
    """One layer on one core. `arms` is None if Arm has no kernel that gives its result."""

    layer: str
    dtype: str
    shape: str
    core: str
    cycles: int
    limit: int
    arms: int | None
    right: bool

    @property
    def loses(self) -> bool:
        """Whether Arm's kernel is faster."""
        return self.arms is not None and self.arms < self.cycles

    def __str__(self) -> str:
        names = self.layer, self.dtype, self.shape, self.core
        ours = f"{self.cycles:,}", f"{self.limit:,}", f"{self.cycles / self.limit:.1f}"
        arms = (f"{self.arms:,}", f"{self.cycles / self.arms:.2f}") if self.arms else ("–", "–")
        return _LINE.format(*names, *ours, *arms, "" if self.right else "WRONG").rstrip()


def make_cases(
    layers: Sequence[str], dtypes: Sequence[str], shapes: Sequence[str], seed: int
) -> Iterator[Case]:
    """Yield the layers for which our compiler has a kernel, and that a reference runs."""
    random = np.random.default_rng(seed)
    for names in product(layers, dtypes, shapes):
        if names[1] not in layer_cases.dtypes_of(names[0]):
            continue
        data, work = layer_cases.write(*names, seed)
        try:
            program = to_program(to_graph(data, ModelFormat.TFLITE, Switches()), Switches())
        except UnsupportedModel:
            continue
        inputs = draw_inputs(program, random, positive=names[0] in layer_cases.OF_POSITIVES)
        for reference in (TflmReference, partial(open_reference, format=ModelFormat.TFLITE)):
            try:
                opened = reference(data)
                expected = opened.run(inputs)
            except UnsupportedModel:
                continue
            yield Case(names, data, work, program, inputs, expected, opened.exact)
            break


def draw_inputs(
    program: Program, random: np.random.Generator, *, positive: bool = False
) -> list[np.ndarray]:
    """Return inputs over the whole range of integers, or floats between -1 and 1."""
    inputs = []
    for value in (program.values[number] for number in program.inputs):
        dtype = np.dtype(value.dtype.value)
        most = 1 if dtype.kind == "f" else np.iinfo(dtype).max
        least = 0.05 if positive or dtype.kind == "u" else -1
        drawn = random.uniform(least, 1, prod(value.shape)) * most
        inputs.append(drawn.astype(dtype).reshape(value.shape))
    return inputs


def build_with_arms_kernels(
    cases: Sequence[Case], target: CapabilityClass, tree: CmsisNnTree
) -> Iterator[tuple[Case, BuiltModule]]:
    """Build as the compiler `cmsis-nn` does, but ask for the sizes of all buffers at once."""
    lowerings = {batch_matmul.OPERATOR: batch_matmul.lower_matmul}
    switches = Switches()
    programs = {}
    for case in (case for case in cases if case.names[1].startswith("int")):
        with suppress(UnsupportedModel):
            graph = to_graph(case.data, ModelFormat.TFLITE, switches)
            programs[case] = to_program(graph, switches, lowerings=lowerings)
    layers = [step.layer for program in programs.values() for step in program.steps]
    context = KernelContext(target, switches)
    codes = iter(arm_kernels.generate(layers, "arm", context, tree).codes)
    for number, (case, program) in enumerate(programs.items()):
        own = [next(codes) for _ in program.steps]
        if any(code.external for code in own):
            yield case, assemble(program, f"arm{number}_run", target, switches, own)


def _build_with_cmsis_dsp(
    cases: Sequence[Case], target: CapabilityClass
) -> Iterator[tuple[Case, BuiltModule]]:
    for number, case in enumerate(case for case in cases if case.names[1] == "float32"):
        if code := cmsis_dsp_layers.write_kernel(case.names[0], case.program, f"dsp{number}"):
            yield case, assemble(case.program, f"dsp{number}_run", target, Switches(), [code])


def measure_arms(
    cases: Sequence[Case], core: str, batches: Batches, tree: CmsisNnTree | None, dsp: Path | None
) -> dict[Case, int]:
    """Return the cycles of the layers that CMSIS-NN or CMSIS-DSP computes, and computes right."""
    target = catalog.get(BOARDS[core]).capability_class()
    built = dict(build_with_arms_kernels(cases, target, tree)) if tree else {}
    if dsp and (floats := dict(_build_with_cmsis_dsp(cases, target))):
        includes = f"-I{dsp}/Include", f"-I{dsp}/PrivateInclude"
        batches.add_library(cmsis_dsp_layers.list_sources(dsp), cmsis_dsp_layers.FLAGS + includes)
        built |= floats
    runs = batches.run([(module, case.inputs) for case, module in built.items()])
    return {case: run.cycles for case, run in zip(built, runs, strict=True) if case.is_right(run)}


def measure(cases: Sequence[Case], core: str, folder: Path, dsp: Path | None) -> Iterator[Row]:
    """Yield a row for each of the `cases` on `core`; `dsp` is CMSIS-DSP's tree."""
    board = catalog.get(BOARDS[core])
    tree = configured_tree()
    target = board.capability_class()
    batches = Batches(board, folder / core, tree)
    arms = measure_arms(cases, core, batches, tree, dsp)
    ours = [assemble(c.program, f"layer{n}_run", target, Switches()) for n, c in enumerate(cases)]
    runs = batches.run([(module, case.inputs) for module, case in zip(ours, cases, strict=True)])
    for case, run in zip(cases, runs, strict=True):
        figures = run.cycles, case.limit(core), arms.get(case)
        yield Row(*case.names, core, *figures, case.is_right(run))


def summarise(rows: Sequence[Row]) -> Iterator[str]:
    """Yield the layers furthest from their limit, each at its worst, and those that lose."""
    ranked = sorted(rows, key=lambda row: row.cycles / row.limit)
    worst = {(row.layer.split()[0], row.dtype): row for row in ranked}
    yield "\nfurthest from their limit:"
    yield from map(str, [row for row in reversed(ranked) if row in worst.values()][:_WORST])
    for library, floats in (("CMSIS-NN", False), ("CMSIS-DSP", True)):
        if compared := [row for row in rows if row.arms and (row.dtype == "float32") == floats]:
            slower = [str(row) for row in compared if row.loses]
            yield f"\nslower than {library}'s: {len(slower)} of {len(compared)}"
            yield from slower


def main() -> int:
    """Print the table, a core as soon as it is known; return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    known = {"cores": BOARDS, "types": layer_cases.DTYPES, "shapes": layer_cases.SHAPES}
    for option, names in known.items():
        parser.add_argument(f"--{option}", default=",".join(names), help="default: %(default)s")
    parser.add_argument("--only", default="", help="parts of layers' names, with commas")
    parser.add_argument("--seed", type=int, default=1, help="default: %(default)s")
    parser.add_argument("--cmsis-dsp", type=Path, metavar="DIR", help="CMSIS-DSP's source tree")
    parser.add_argument("--json", action="store_true", help="a JSON object a line")
    asked = parser.parse_args()
    chosen = {option: getattr(asked, option).split(",") for option in known}
    for option, names in known.items():
        if unknown := set(chosen[option]) - set(names):
            parser.error(f"--{option} has no {min(unknown)}: choose from {', '.join(names)}")
    dsp = asked.cmsis_dsp and asked.cmsis_dsp.resolve()
    if dsp and not (dsp / "Include" / "arm_math.h").is_file():
        parser.error(f"{dsp} is not CMSIS-DSP's source tree: it has no Include/arm_math.h")
    layers = [n for n in layer_cases.WRITERS if any(part in n for part in asked.only.split(","))]
    cases = list(make_cases(layers, chosen["types"], chosen["shapes"], asked.seed))
    if not cases:
        parser.error(f"no layer of these types has {asked.only} in its name")
    rows: list[Row] = []
    if not asked.json:
        print(_LINE.format(*_HEAD).rstrip())
    with tempfile.TemporaryDirectory() as folder:
        for row in (r for core in chosen["cores"] for r in measure(cases, core, Path(folder), dsp)):
            rows.append(row)
            print(json.dumps(asdict(row)) if asked.json else row, flush=True)
    if not asked.json:
        print("\n".join(summarise(rows)))
    return int(any((row.loses and row.dtype != "float32") or not row.right for row in rows))


if __name__ == "__main__":
    sys.exit(main())
