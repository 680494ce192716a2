"""Runs a module from its archive and image on a board behind a debug probe.

The *image* is the module linked as one block that can be loaded. Its *work* is the cycles that a
simulator counted when it was built, from which the *modelled* cycles on a board are estimated.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.module.manifest import Level, Verification
from tinymlaas.contract.module.measurement import CodePlace, Measurement
from tinymlaas.contract.module.timing import ModuleWork, Work
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.module.archive import Archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.image import Image
from tinymlaas.module.image_layers import LayerEntries, read_cycle_counts
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.probe.board import ProbedBoard
from tinymlaas.module.verify.probe.timing import TimedLayer
from tinymlaas.module.verify.replay.archive_run import verify_golden
from tinymlaas.module.verify.run_job import RunResult
from tinymlaas.targets import speed
from tinymlaas.targets.cores import record_of


def run_image(
    board: ProbedBoard,
    archive: Archive,
    image: Image,
    samples: Sequence[Sample],
    resets: Collection[int] = (),
    *,
    device: DeviceProfile | None = None,
    entries: LayerEntries = (),
    profile: bool = False,
    progress: Progress | None = None,
) -> RunResult:
    """Run `samples` on `board`, and reset the module before those with the numbers `resets`.

    With `device`, the measurement has the modelled cycles too. `entries` are where the layers begin
    in the image; with `profile` each is timed. Raises as `ProbedBoard.run` does.
    """
    manifest = archive.manifest
    work = read_cycle_counts(archive)
    inputs, outputs = (
        [tensor.spec for tensor in side] for side in (manifest.inputs, manifest.outputs)
    )
    layers = []
    if work is not None and entries:
        layers = [
            TimedLayer(layer.operator, offsets, repeated=layer.calls > 1)
            for layer, offsets in zip(work.layers, entries, strict=True)
        ]
    expected_cycles = None
    if work is not None:
        expected_cycles = speed.estimate_cycles(work.total, device) if device else work.total.cycles
    board_run = board.run(
        image,
        [harness_streams.to_bytes(sample, inputs) for sample in samples],
        resets=resets,
        modelled_cycles=expected_cycles,
        layers=layers,
        profile=profile,
        progress=progress or Silent(),
    )
    measurement = board_run.measurement
    if device is not None:
        measurement = _add_modelled_cycles(measurement, board_run.clock_hz, work, device)
    if measurement.place is CodePlace.RAM and record_of(manifest.target.core).system_bus:
        slow_remark = Code.SLOW_FETCH_FROM_RAM(core=manifest.target.core.value)
        measurement = measurement.model_copy(
            update={"remarks": (*measurement.remarks, slow_remark)}
        )
    if profile and not layers:
        remark = "the module names no layers to time: compile it again, with native or cmsis-nn"
        measurement = measurement.model_copy(update={"remarks": (*measurement.remarks, remark)})
    milliseconds = None
    if board_run.cycles is not None and board_run.clock_hz:
        milliseconds = round(1e3 * board_run.cycles / board_run.clock_hz, 6)
    return RunResult(
        outputs=tuple(
            harness_streams.parse_outputs(b"".join(output_bytes), 0, outputs)
            for output_bytes in board_run.outputs
        ),
        instructions=None,
        instructions_by_sample=(),
        stack_bytes=None,
        machine=board.name,
        simulator="",
        level=Level.MEASURED,
        milliseconds=milliseconds,
        cycles=board_run.cycles,
        clock_hz=board_run.clock_hz,
        measurement=measurement,
    )


def verify_image(
    board: ProbedBoard,
    archive: Archive,
    image: Image,
    *,
    device: DeviceProfile | None = None,
    entries: LayerEntries = (),
    profile: bool = False,
    progress: Progress | None = None,
) -> Verification:
    """Run the golden inputs on `board` and compare the outputs; see `run_image`.

    Raises:
        VerificationError: the outputs are beyond the tolerance.
    """
    golden = decode_golden(archive.members)
    run = run_image(
        board,
        archive,
        image,
        split_samples(golden.inputs, golden.samples),
        device=device,
        entries=entries,
        profile=profile,
        progress=progress,
    )
    return verify_golden(archive, golden, run)


def _add_modelled_cycles(
    measurement: Measurement, clock_hz: int | None, work: ModuleWork | None, device: DeviceProfile
) -> Measurement:
    """Add the modelled cycles, and a remark if the board does not run at its profile's clock."""
    update: dict[str, object] = {}
    if clock_hz and device.clock_hz and abs(clock_hz / device.clock_hz - 1) > 0.05:
        remark = (
            f"the core runs at {clock_hz / 1e6:g} MHz, not at the {device.clock_hz / 1e6:g} MHz of "
            f"{device.name}. Clock and wait states are as the board's firmware has set them, or as "
            "after a reset if there is none"
        )
        update["remarks"] = (*measurement.remarks, remark)
    if work is None:
        return measurement.model_copy(update=update)

    def modelled(part: Work) -> int:
        cycles = speed.estimate_cycles(part, device, work.total)
        if measurement.place is CodePlace.RAM:
            # Code in RAM does not wait for the flash.
            cycles -= speed.wait_cycles(part, device, work.total)
        return cycles

    update["modelled_cycles"] = modelled(work.total)
    update["layers"] = tuple(
        measured.model_copy(update={"modelled_cycles": modelled(layer.work)})
        for measured, layer in zip(measurement.layers, work.layers, strict=False)
    )
    return measurement.model_copy(update=update)
