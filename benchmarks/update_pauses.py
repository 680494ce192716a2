"""Counts the longest pauses of a loop and of its watchdog while a Cortex-M0+ takes new weights.

    python benchmarks/update_pauses.py [--audio]

The model is a GRU of 72 units, or a stream of audio. Instructions are counted as in wake.py.
Cycles are modelled as by `compile`.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import tinymlaas
from tests.support.compiler.stream.small_streams import write_classifier
from tests.support.devices import wake
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.contract.device import Core
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.cycles.plugin import get_trace_plugin
from tinymlaas.module.verify.cycles.trace import Trace, TraceRequest
from tinymlaas.module.verify.simulators import qemu
from tinymlaas.targets import catalog
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.speed import estimate_cycles

BOARD = "rpi-pico"
MAX_TRACED_GAPS = 20_000


def count_pauses(folder: Path, kind: str) -> dict[str, int]:
    """Return the largest counts that update_pauses.c finds in three updates."""
    model = folder / "net.onnx"
    options = write_classifier(model, kind, 72, seed=1) | {"compiler": "native", "first": True}
    compiled = tinymlaas.compile(model, BOARD, folder, updatable=True, **options)
    module = read_archive(compiled.path.read_bytes())
    write_classifier(model, kind, 72, seed=2)
    weights = make_weights(model, module, Options()).image
    main_file = Path(__file__).with_suffix(".c")
    flags = ["-DTINYMLAAS_FEED_WATCHDOG=feed", f"-DMAX_TRACED_GAPS={MAX_TRACED_GAPS}"]
    device = catalog.get(BOARD)
    traces = []

    def prepare(firmware: Path) -> tuple[str, ...]:
        plugin = get_trace_plugin(qemu.version(record_of(Core.CORTEX_M4).machines[0]), None)
        request = TraceRequest(plugin or b"", calls=MAX_TRACED_GAPS)
        traces.append(Trace(request, firmware, device.core, "start_gap"))
        return traces[0].prepare()

    numbers = wake.run_firmware(folder, main_file, BOARD, weights, module, flags, prepare)
    if numbers.pop("version", 0) != 4:
        raise SystemExit(f"version 4 must run at the end: {numbers}")
    gaps = traces[0].read_sample_work()
    if gaps is None or numbers.pop("traced gaps") > MAX_TRACED_GAPS:
        raise SystemExit("the trace does not cover all updates")
    cycles = (estimate_cycles(each, device, gaps.total) for each in gaps.slowest)
    numbers["cycles of the agent between two feeds"] = max(cycles)
    return {
        name: round(number / wake.TICKS_AN_INSTRUCTION) if "instructions" in name else number
        for name, number in numbers.items()
    }


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--audio", action="store_true")
    kind = "audio" if parser.parse_args().audio else "GRU"
    with TemporaryDirectory() as folder:
        for name, count in count_pauses(Path(folder), kind).items():
            print(f"{name:<46}{count:>12,}")


if __name__ == "__main__":
    main()
