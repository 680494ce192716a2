"""Draws the README's chart: MLPerf Tiny's models, beside CMSIS-NN and TFLM.

    python benchmarks/chart.py [--output docs/engines.svg]

It needs TINYMLAAS_CMSIS_NN_ROOT and TINYMLAAS_TFLM_ROOT. Each other engine has its fastest module,
and tinymlaas its fastest that is also smaller than those in flash and in RAM. They come from the
same store as the table of `compilers.py`, so after that benchmark this one only reads.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from compilers import best_of, racer

from tests.support.models import mlperf
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.compiler_names import ALL
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateStatus

BOARD = "nucleo-l4r5zi"
MODELS = {
    "kws_int8": "Keyword spotting",
    "ic_int8": "Image classification",
    "vww_int8": "Visual wake words",
    "ad_int8": "Anomaly detection",
}
_OURS = "native/portable"
ENGINES = {
    _OURS: ("tinymlaas", "#00897b"),
    "cmsis-nn/arm": ("CMSIS-NN, called directly", "#90a4ae"),
    "tflm/cmsis-nn": ("TFLM with CMSIS-NN", "#cfd8dc"),
}
# pixels
_WIDTH = 760
_LEFT = 190
_MAX_BAR = 240
_ROW = 20
Bars = Mapping[str, tuple[int, int, int]]  # cycles, and bytes of flash and RAM, by engine


def measure(model: Path, folder: Path) -> Bars:
    """Return the figures of one verified module of each engine, or exit if one has none."""
    asked = Options(compiler=ALL, objective=Objective("latency"))
    result = compile_here(model, BOARD, folder, asked).result
    bars = {}
    for engine in reversed(ENGINES):
        if engine == _OURS:
            _, flash, ram = map(min, zip(*bars.values(), strict=True))
            ours = (each for each in result.candidates if racer(each) == engine and each.checked)
            smaller = (each for each in ours if each.flash_bytes < flash and each.ram_bytes < ram)
            result = result.model_copy(update={"candidates": tuple(smaller)})
        report = best_of(result, engine, Objective("latency"))
        if report is None or report.status is not CandidateStatus.VERIFIED:
            sys.exit(f"{engine} has no verified module for {model.name}: see --help")
        bars[engine] = (report.cycles, report.flash_bytes, report.ram_bytes)
    return dict(reversed(bars.items()))


def drawing(models: Mapping[str, Bars]) -> str:
    """Return the chart as SVG. Each model's bars are scaled to its slowest engine."""
    parts = [
        '<text x="16" y="26" font-weight="bold" font-size="15">'
        "MLPerf Tiny's int8 models on a Cortex-M4: modelled cycles for one inference</text>",
        f'<text x="16" y="44">{BOARD}. Shorter is faster; each model has its own scale.</text>',
    ]
    y = 56
    for title, bars in models.items():
        y += _ROW
        parts.append(f'<text x="16" y="{y}" font-weight="bold">{title}</text>')
        slowest = max(cycles for cycles, *_ in bars.values())
        for engine, (cycles, flash, ram) in bars.items():
            y += _ROW
            (name, colour) = ENGINES[engine]
            length = round(_MAX_BAR * cycles / slowest)
            figures = f"{cycles / 1e6:.3g} million cycles, {flash / 1000:.0f} kB of flash, "
            figures += f"{ram / 1000:.3g} kB of RAM"
            parts += [
                f'<text x="{_LEFT - 8}" y="{y}" text-anchor="end">{name}</text>',
                f'<rect x="{_LEFT}" y="{y - 12}" width="{length}" height="15" fill="{colour}"/>',
                f'<text x="{_LEFT + length + 6}" y="{y}">{figures}</text>',
            ]
        y += 6
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{y + 12}" '
        'font-family="sans-serif" font-size="12" fill="#263238">'
    )
    return "\n".join([head, '<rect width="100%" height="100%" fill="#fff"/>', *parts, "</svg>\n"])


def main() -> None:
    """Measure the models and write the chart."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    default = Path(__file__).parents[1] / "docs" / "engines.svg"
    parser.add_argument("--output", type=Path, default=default, help="default: docs/engines.svg")
    mlperf.add_option(parser)
    arguments = parser.parse_args()
    if not arguments.mlperf.is_dir():
        sys.exit(mlperf.MISSING)
    with tempfile.TemporaryDirectory() as folder:
        models = {
            title: measure(arguments.mlperf / f"{name}.tflite", Path(folder))
            for name, title in MODELS.items()
        }
    arguments.output.write_text(drawing(models), encoding="utf-8")


if __name__ == "__main__":
    main()
