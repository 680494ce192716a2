"""Names the NPU that a board has, where its profile builds for the core alone."""

from __future__ import annotations

from tinymlaas.contract.device import DeviceProfile

# By the start of the part number, so that users' own profiles are known too.
_NPUS_BY_CHIP = {
    ("STM32N647", "STM32N657"): "Neural-ART accelerator",
    ("MCXN54", "MCXN94", "MIMXRT798", "MIMX9596", "MIMX94398"): "eIQ Neutron NPU",
    ("MAX78000", "MAX78002"): "CNN accelerator",
    ("EFR32MG24B21", "EFR32MG24B22", "EFR32MG24B31"): "matrix vector processor",
    ("MIMX8ML8", "STM32MP257", "RK3568", "RK3588"): "NPU",
    ("AE722", "AN547", "R7KA8P1", "HX6538"): "Ethos-U55",
    ("MIMX9352",): "Ethos-U65",
}
_NPUS_BY_BOARD = {"nicla-voice": "Syntiant NDP120"}  # a chip of its own


def find_unused_npu(board: DeviceProfile) -> str | None:
    """Return the name of the board's NPU if no module for this profile uses it, or else None."""
    if board.accelerator:
        return None
    chip_npus = (
        npu for starts, npu in _NPUS_BY_CHIP.items() if board.mcu.upper().startswith(starts)
    )
    generic_name = "NPU" if "npu" in board.peripherals else None
    return _NPUS_BY_BOARD.get(board.name) or next(chip_npus, generic_name)
