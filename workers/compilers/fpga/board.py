"""Reads the table ``[chip]`` of a board's profile, and knows what each FPGA has."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from typing import Annotated, Literal

from pydantic import Field, ValidationError

from tinymlaas.contract.base import Model
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.wire import format_error_list

_Name = Annotated[str, Field(pattern=r"^[A-Za-z0-9]{1,16}$")]
_Hertz = Annotated[int, Field(ge=1_000_000, le=400_000_000)]
# The PLL's lowest frequency after its input divider, and the frequency at which we aim to run its
# internal oscillator (VCO). See Lattice FPGA-DS-02012, "sysCLOCK PLL".
_MIN_PHASE_DETECTOR_HZ = 10_000_000
_VCO_HZ = 600_000_000
_MIN_CLOCKS_PER_BIT = 24  # so that rounding costs the UART at most 2%
# Plainer messages for two of pydantic's error types.
_WORDS = {"extra_forbidden": "unknown key", "missing": "required key is missing"}


@dataclass(frozen=True)
class FpgaResources:
    """An FPGA's LUTs, block RAMs and multipliers (Lattice FPGA-DS-02012 and FPGA-DS-02008)."""

    family: Literal["ecp5", "ice40"]
    luts: int
    block_rams: int
    multipliers: int

    @property
    def block_ram_bits(self) -> int:
        """The capacity of one of this FPGA's block RAMs, in bits."""
        return 18 * 1024 if self.family == "ecp5" else 4096


# For each size of ECP5: its LUTs, block RAMs and multipliers.
_ECP5 = {"25k": (24_288, 56, 28), "45k": (43_848, 108, 72), "85k": (83_640, 208, 156)}
DEVICES = {
    "12k": FpgaResources("ecp5", 12_144, 32, 28),
    **{
        kind + size: FpgaResources("ecp5", *facts)
        for kind in ("", "um-", "um5g-")
        for size, facts in _ECP5.items()
    },
    "up5k": FpgaResources("ice40", 5280, 30, 8),
}
"""The supported FPGAs, by the names that nextpnr uses."""


@dataclass(frozen=True)
class Pll:
    """The dividers of an ECP5's PLL, whose feedback is its output.

    It generates `hertz` = oscillator × `feedback` / `reference`. Its internal oscillator runs at
    `output` times that.
    """

    hertz: int
    reference: int
    feedback: int
    output: int


class FpgaChip(Model):
    """The ``[chip]`` table of an FPGA board's profile: the device, its clocks and its pins.

    An ECP5 runs at `clock_hz`, or as close below it as it can. Otherwise the oscillator is the
    clock.
    """

    # The FPGA, as a key of `DEVICES`.
    device: str
    # The FPGA's package, as nextpnr names it.
    package: _Name
    # The speed grade of an ECP5.
    speed: Literal[6, 7, 8] = 6
    # The frequency of the board's oscillator.
    oscillator_hz: _Hertz
    # The highest clock that an ECP5's PLL may generate.
    clock_hz: _Hertz | None = None
    oscillator_pin: _Name | int
    # The pin on which the FPGA's UART receives.
    rx_pin: _Name | int
    # The pin on which it sends.
    tx_pin: _Name | int
    # A pin that the board needs driven high.
    high_pin: _Name | int | None = None
    # The UART's bits per second.
    baud: Literal[9600, 19_200, 38_400, 57_600, 115_200, 230_400, 460_800, 921_600] = 115_200

    @property
    def has(self) -> FpgaResources:
        """The resources of the FPGA on this board: LUTs, block RAMs and multipliers."""
        return DEVICES[self.device]

    def supports_uart_at(self, clock_hz: int) -> bool:
        """Return whether the UART works at this clock."""
        return clock_hz >= _MIN_CLOCKS_PER_BIT * self.baud

    def design_clock_hz(self, pll: Pll | None) -> int:
        """Return the FPGA design's clock in Hz: the PLL's output, or else the oscillator's."""
        return pll.hertz if pll else self.oscillator_hz

    def choose_pll(self, most_hz: float) -> Pll | None:
        """Return the PLL for the fastest clock up to `most_hz`; None if that is the oscillator."""
        if self.has.family != "ecp5" or self.clock_hz is None:
            return None
        max_hz = min(most_hz, self.clock_hz)
        # The PLL's output is oscillator × feedback / reference. Each divider that keeps
        # the phase detector fast enough gets the largest feedback that stays within `max_hz`.
        dividers = range(1, max(self.oscillator_hz // _MIN_PHASE_DETECTOR_HZ, 1) + 1)
        pairs = [(divider, int(max_hz * divider // self.oscillator_hz)) for divider in dividers]
        reference, feedback = max(pairs, key=lambda pair: pair[1] / pair[0])
        hertz = self.oscillator_hz * feedback // reference
        if hertz in (0, self.oscillator_hz):
            return None
        # The output divider keeps the PLL's own oscillator (VCO) near its nominal frequency.
        return Pll(hertz, reference, feedback, max(round(_VCO_HZ / hertz), 1))


def read_fpga_board(target: CapabilityClass) -> FpgaChip:
    """Return the FPGA board's settings, from the ``[chip]`` table of `target`.

    Raises:
        UnsupportedModel: its profile is wrong.
    """
    chip = target.chip or {}
    if errors := find_chip_table_errors(chip):
        error_text = format_error_list([((key,), text) for key, text in errors])
        raise UnsupportedModel(f"[chip] of the board's profile: {error_text}. Correct the profile")
    return _parse_chip_table(chip)


def _parse_chip_table(chip: Mapping[str, object]) -> FpgaChip:
    device = {"device": str(chip["device"]).lower()} if "device" in chip else {}
    return FpgaChip.model_validate({**chip, **device})


def find_chip_table_errors(chip: Mapping[str, object]) -> list[tuple[str, str]]:
    """Return the keys of a table ``[chip]`` that are wrong, each with the reason."""
    try:
        board = _parse_chip_table(chip)
    except ValidationError as error:
        errors_by_key: dict[str, str] = {}
        for fault in error.errors():  # a pin has one for each type that it may have
            errors_by_key.setdefault(str(fault["loc"][0]), _WORDS.get(fault["type"], fault["msg"]))
        return [(key, text.replace("Input should", "must")) for key, text in errors_by_key.items()]
    if board.device not in DEVICES:
        return [("device", f"must be one of {', '.join(DEVICES)}")]
    if board.clock_hz and board.has.family != "ecp5":
        return [("clock_hz", "leave it out: an iCE40 runs at its oscillator's frequency")]
    if (clock_hz := board.design_clock_hz(board.choose_pll(inf))) > (board.clock_hz or clock_hz):
        return [("clock_hz", "is less than the PLL can generate from this oscillator")]
    if not board.supports_uart_at(clock_hz):
        return [("baud", f"the clock is too slow for {board.baud:,} baud")]
    return []


def is_fpga_chip_table(chip: Mapping[str, object]) -> bool:
    """Return whether a profile's ``[chip]`` table is meant for our FPGA compiler."""
    # Three of these four keys suffice, so that a table with one key missing is still recognised.
    return len(chip.keys() & {"oscillator_hz", "oscillator_pin", "rx_pin", "tx_pin"}) > 2
