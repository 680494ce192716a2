"""Sets the cycles of every operator in an updatable module beside those in an ordinary one.

    python benchmarks/updatable_layers.py [--cores m4,m55] [--types int8] [--only POOL]

The layers are those of ``layer_sweep.py``. The code is compiled from one random layer and runs the
constants of another. The exit status is 1 if their C differs, or if a result is wrong.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from layer_sweep import BOARDS, Case, make_cases

from tests.support.compiler.module_batch import Batches
from tests.support.models.tflite import layer_cases
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.pipeline import assemble, to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.compiler.updatable import encode_constants
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.targets import catalog

_ORDINARY = Switches(off=frozenset({"dead-channels"}))
_UPDATABLE = Switches(updatable=True)
_SEED = 1
_OTHER_SEED = 2
_TARGET = 1.1
_LINE = "{:<36} {:<8} {:<6} {:<5} {:>10} {:>10} {:>6}  {}"


def _build(data: bytes, entry: str, target: CapabilityClass, switches: Switches) -> BuiltModule:
    program = to_program(to_graph(data, ModelFormat.TFLITE, switches), switches)
    return assemble(program, entry, target, switches)


def _build_from_other_weights(
    case: Case, entry: str, target: CapabilityClass
) -> tuple[BuiltModule, bool]:
    """Return another layer's module with the constants of `case`, and whether the C is the same."""
    other = _build(layer_cases.write(*case.names, _OTHER_SEED)[0], entry, target, _UPDATABLE)
    program = to_program(to_graph(case.data, ModelFormat.TFLITE, _UPDATABLE), _UPDATABLE)
    block = other.module.block
    assert block
    block = replace(block, content=encode_constants(block.layout, program))
    same = other.source == assemble(program, entry, target, _UPDATABLE).source
    return replace(other, module=replace(other.module, block=block)), same


def measure(cases: Sequence[Case], core: str, folder: Path) -> Iterator[tuple[int, int, str]]:
    """Yield each case's ordinary and updatable cycles on `core`, and its fault if it has one."""
    board = catalog.get(BOARDS[core])
    target = board.capability_class()
    batches = Batches(board, folder / core, None)
    plain = [
        (_build(c.data, f"a{n}_run", target, _ORDINARY), c.inputs) for n, c in enumerate(cases)
    ]
    built = [_build_from_other_weights(c, f"b{n}_run", target) for n, c in enumerate(cases)]
    runs = batches.run([(module, c.inputs) for (module, _), c in zip(built, cases, strict=True)])
    for case, (_, same), before, run in zip(cases, built, batches.run(plain), runs, strict=True):
        fault = "WRONG" if not case.is_right(run) else "" if same else "OTHER CODE"
        yield before.cycles, run.cycles, fault


def main() -> int:
    """Print the table and how many layers meet the target; return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    defaults = {"cores": ",".join(BOARDS), "types": "int8,int16,float32", "shapes": "large"}
    for option, default in (defaults | {"only": ""}).items():
        parser.add_argument(f"--{option}", default=default, type=lambda text: text.split(","))
    asked = parser.parse_args()
    layers = [name for name in layer_cases.WRITERS if any(part in name for part in asked.only)]
    cases = list(make_cases(layers, asked.types, asked.shapes, _SEED))
    rows = []
    print(_LINE.format("layer", "type", "shape", "core", "ordinary", "updatable", "ratio", ""))
    with tempfile.TemporaryDirectory() as folder:
        for core in asked.cores:
            for case, row in zip(cases, measure(cases, core, Path(folder)), strict=True):
                figures = f"{row[0]:,}", f"{row[1]:,}", f"{row[1] / row[0]:.2f}", row[2]
                print(_LINE.format(*case.names, core, *figures).rstrip(), flush=True)
                rows.append(row)
    within = sum(after <= _TARGET * before for before, after, _ in rows)
    print(f"\nat most {_TARGET} times the cycles: {within} of {len(rows)}")
    return int(any(fault for _, _, fault in rows))


if __name__ == "__main__":
    sys.exit(main())
