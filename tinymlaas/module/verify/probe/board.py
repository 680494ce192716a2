"""Runs an image on a connected board: loads it, feeds it samples, and times it.

An *image* is a compiled module as one block of code and data. Its *arena* is its working memory.
The *stub* is a few routines of ours in the board's RAM, which call and time it.
"""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from tinymlaas.contract.module.measurement import CodePlace, MeasuredLayer, Measurement
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.module import image as image_format
from tinymlaas.module.image import Image
from tinymlaas.module.verify.board.sample_progress import with_progress
from tinymlaas.module.verify.probe import placement
from tinymlaas.module.verify.probe.core import CpuFault, HaltedCore, NotEnoughBreakpoints
from tinymlaas.module.verify.probe.errors import BoardError, BoardUnavailable, ModuleFailed
from tinymlaas.module.verify.probe.flash import Flash, mark_image_temporary
from tinymlaas.module.verify.probe.placement import FreeRam, RamLayout
from tinymlaas.module.verify.probe.remote import GdbError
from tinymlaas.module.verify.probe.timing import Stopwatch, TimedLayer, measure_clock

# An entry of the image's table of tensors: the offset in the arena, and the size in bytes.
_TENSOR = struct.Struct("<II12x")
_WHO = "board"
_PATIENCE = 10  # an inference may take this many times its modelled time
_FILLING = b"\xa5"  # a module must not rely on what its arena holds


@dataclass(frozen=True)
class BoardRun:
    """The outputs and measurements of a run. `outputs[sample][tensor]` holds a tensor's bytes.

    `cycles` are those of the first sample with warm caches, and `clock_hz` is measured against this
    computer's clock. Both are None if the core has no counter.
    """

    outputs: tuple[tuple[bytes, ...], ...]
    cycles: int | None
    clock_hz: int | None
    measurement: Measurement


@dataclass(frozen=True)
class _LoadedImage:
    """A module image loaded on a board, with the addresses of its code and its `arena`."""

    core: HaltedCore
    image: Image
    address: int
    arena: int
    watch: Stopwatch

    def _io_spans(self) -> list[tuple[int, int]]:
        """Return the offset in the arena and the size in bytes of each input, then each output."""
        start = self.image.tensors - image_format.HEADER_BYTES
        size = _TENSOR.size * (self.image.inputs + self.image.outputs)
        return list(_TENSOR.iter_unpack(self.image.content[start : start + size]))

    def setup(self) -> None:
        self.watch.call(self.address + self.image.setup, self.arena)

    def write_inputs(self, sample: Sequence[bytes]) -> None:
        for (offset, size), data in zip(self._io_spans()[: self.image.inputs], sample, strict=True):
            if len(data) != size:
                raise ValueError(f"an input has {size} bytes, not {len(data)} as in the sample")
            self.core.write_memory(self.arena + offset, data)

    def restart(self, sample: Sequence[bytes]) -> None:
        self.setup()
        self.write_inputs(sample)

    def read_outputs(self) -> tuple[bytes, ...]:
        outputs = self._io_spans()[self.image.inputs :]
        return tuple(self.core.read_memory(self.arena + offset, size) for offset, size in outputs)


class ProbedBoard:
    """A board that is halted under a debug probe and runs module images. See `connect`."""

    def __init__(
        self, name: str, core: HaltedCore, flash: Flash | None, ram: FreeRam, timeout: float
    ) -> None:
        """Wrap a halted core. Images run from `flash` if it is given, and otherwise from RAM.

        `ProbeSetup` describes `timeout`.
        """
        self.name = name
        self._core = core
        self._flash = flash
        self._ram = ram
        self.timeout = timeout
        self._hertz: int | None = None  # the core's frequency, once it has been measured

    def self_test(self) -> int | None:
        """Run a simple loop, and return the core's frequency in hertz; None without a counter.

        Raises:
            BoardError: the board cannot run the loop.
        """
        core = self._core
        # Only the stub is needed: no arena, no image, and no stack for a module.
        layout = RamLayout.from_sizes(len(self._core.stub), 0, 0, 0)
        ranges = placement.ram_ranges(core.target, layout.size, self._ram, "use another board")
        try:
            with self._take_over_core(ranges, None):
                watch = Stopwatch(core, self._get_clock_hz(), self.timeout)
                watch.call(core.address_of("idle") | core.function_bit, 0)
        except ModuleFailed as error:
            raise BoardError(f"{self.name} cannot run a simple loop ({error}): reset it") from None
        return self._hertz

    def _get_clock_hz(self) -> int | None:
        if self._hertz is None and self._core.counter is not None:
            self._hertz = measure_clock(self._core)
        return self._hertz

    def run(
        self,
        image: Image,
        samples: Sequence[Sequence[bytes]],
        *,
        resets: Collection[int] = (),
        modelled_cycles: int | None = None,
        layers: Sequence[TimedLayer] = (),
        profile: bool = False,
        progress: Progress | None = None,
    ) -> BoardRun:
        """Run `image` on `samples`, and restore the board. A sample has the bytes of each input.

        The module's state is reset before each sample whose index is in `resets`. `modelled_cycles`
        extends the timeout for a slow module. `layers` are used to tell in which layer a fault
        happened, and with `profile` each of them is timed. `progress` may raise to end the run.

        Raises:
            ModuleFailed: the module faulted, did not finish, or returned an error.
            WrongBoard: the board has too little memory.
            BoardError: see its subclasses.
        """
        progress = progress or Silent()
        progress.stage(_WHO, "loading the module")
        with self._load_image(image, modelled_cycles) as loaded:
            run_address = loaded.address + image.run
            arena = loaded.arena
            watch = loaded.watch
            relocated_layers = [layer.relocate(loaded.address) for layer in layers]
            sample = samples[0]
            outputs = []
            counts = []
            try:
                progress.stage(_WHO, "timing the first sample")
                cold_cycles, cycles = watch.time_calls(
                    run_address, arena, lambda: loaded.restart(samples[0])
                )
                for number, sample in enumerate(with_progress(samples, progress)):
                    if number == 0 or number in resets:
                        loaded.setup()
                    loaded.write_inputs(sample)
                    counts.append(watch.call(run_address, arena))
                    outputs.append(loaded.read_outputs())
            except CpuFault as fault:
                raise _locate_fault(fault, loaded, relocated_layers, sample) from None
            watch.check_counts_agree([cycles, counts[0]])
            watch.check_counts_positive([cold_cycles, cycles, *counts])
            by_layer: tuple[MeasuredLayer, ...] = ()
            if profile and relocated_layers and cycles is not None:
                by_layer = watch.time_layers(
                    run_address, arena, lambda: loaded.restart(samples[0]), relocated_layers
                )
                watch.check_layer_sum(by_layer, cycles)
        valid_counts = [count for count in (cycles, *counts) if count is not None]
        measurement = Measurement(
            place=CodePlace.FLASH if self._flash else CodePlace.RAM,
            address=loaded.address,
            counter=self._core.counter,
            min_cycles=min(valid_counts, default=None),
            max_cycles=max(valid_counts, default=None),
            first_run_cycles=cold_cycles,
            layers=by_layer,
            unsteady=watch.is_unreliable,
            remarks=(*watch.remarks, *(self._flash.remarks if self._flash else ())),
        )
        return BoardRun(tuple(outputs), cycles, self._hertz, measurement)

    @contextlib.contextmanager
    def _load_image(self, image: Image, modelled_cycles: int | None) -> Iterator[_LoadedImage]:
        """Put `image` into flash or RAM and take over the core; undo both when the context ends."""
        core = self._core
        data = mark_image_temporary(image_format.encode(image))
        in_ram = 0 if self._flash else len(data)
        layout = RamLayout.from_sizes(len(core.stub), image.arena_bytes, in_ram, image.stack_bytes)
        hint = "compile with --objective ram" if self._flash else "add --flash to run from flash"
        ranges = placement.ram_ranges(core.target, layout.size, self._ram, hint)
        with contextlib.ExitStack() as stack:
            in_flash = None
            if self._flash is not None:
                start = stack.enter_context(self._flash.flash_temporarily(data))
                in_flash = range(start, start + len(data))
            ram = stack.enter_context(self._take_over_core(ranges, in_flash))
            address = in_flash.start if in_flash else ram.start + layout.image
            if in_flash is None:
                core.write_memory(address, data)
                core.flush_code_caches(range(address, address + len(data)))
            if core.read_memory(address, len(data)) != data:
                raise BoardError(
                    f"the image at {address:#x} reads back changed: check the probe's wiring, and "
                    "that the firmware does not write there"
                )
            core.write_memory(ram.start + layout.arena, _FILLING * image.arena_bytes)
            hertz = self._get_clock_hz()
            limit = self.timeout
            if modelled_cycles and hertz:
                limit = max(limit, _PATIENCE * modelled_cycles / hertz)
            watch = Stopwatch(core, hertz, limit)
            yield _LoadedImage(core, image, address, ram.start + layout.arena, watch)

    @contextlib.contextmanager
    def _take_over_core(self, ranges: list[range], code: range | None) -> Iterator[range]:
        """Borrow the core and the first idle one of the RAM `ranges`, and yield that range.

        `code` is where the image is in flash, or None if it runs from RAM.
        """
        core = self._core
        core.exit_interrupt()
        core.detect_caches()
        ram, saved = placement.find_idle_ram_range(core.read_memory, ranges)
        try:
            with core.take_over(ram, saved, code or ram):
                yield ram
        except GdbError as error:
            raise BoardUnavailable(
                f"the debug server cannot control {self.name} ({error}); the firmware's state was "
                "restored: check the wiring, or try another server"
            ) from None


def _locate_fault(
    fault: CpuFault, loaded: _LoadedImage, layers: Sequence[TimedLayer], sample: Sequence[bytes]
) -> ModuleFailed:
    """Build the error for a module's CPU fault, re-running the sample to find the layer."""
    location = f"{fault.address:#x}"
    offset = fault.address - loaded.address
    if 0 <= offset < image_format.HEADER_BYTES + len(loaded.image.content):
        location += f" (offset {offset:#x} of the image)"
    if layers:
        try:
            loaded.restart(sample)
            loaded.watch.time_layer_calls(loaded.address + loaded.image.run, loaded.arena, layers)
        except CpuFault as again:
            if again.layer is not None:
                location += f", in layer {layers[again.layer].operator}"
        except NotEnoughBreakpoints:
            pass
    return ModuleFailed(
        f"the module took {fault.cause} at {location}. The board was restored. Check that the "
        "board's profile has the right core, extensions and RAM"
    )
