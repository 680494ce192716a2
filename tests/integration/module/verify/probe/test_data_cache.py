"""A Cortex-M7's data cache is on, and the debugger's accesses bypass it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.module.verify.probe.images import known_image
from tests.integration.module.verify.probe.scenarios import Bench
from tests.support.probe.boards import memory, qemu_board
from tinymlaas.contract.device import MemoryKind
from tinymlaas.module.verify.probe.connection import ProbeSetup
from tinymlaas.module.verify.probe.remote import GdbClient

CCR, DCCIMVAC, DATA_CACHE_ON, LINE = 0xE000ED14, 0xE000EF70, 1 << 16, 32


@pytest.mark.usefixtures("quick_clock")
def test_run_works_and_restores_ram_although_the_debugger_bypasses_the_cache(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is OpenOCD with hla_swd, by its stm32h7x.cfg; QEMU has no cache.

    In the worst case every line is dirty once the core has run. Until a line is evicted, the
    debugger then reads stale bytes, and what it writes is lost.
    """
    read, write, resume = GdbClient.read, GdbClient.write, GdbClient.resume
    evicted: set[int] = set()
    with qemu_board(tmp_path, "mps2-an500") as simulated:
        ram = memory(simulated.profile, MemoryKind.RAM)

        def is_cached(address: int, size: int) -> bool:
            lines = range(address // LINE, (address + size - 1) // LINE + 1)
            return address in ram and not evicted.issuperset(lines)

        def read_past_cache(remote: GdbClient, address: int, size: int) -> bytes:
            if address == CCR:
                return DATA_CACHE_ON.to_bytes(4, "little")
            return bytes(size) if is_cached(address, size) else read(remote, address, size)

        def write_past_cache(remote: GdbClient, address: int, data: bytes) -> None:
            if address == DCCIMVAC:
                evicted.add(int.from_bytes(data, "little") // LINE)
            elif not is_cached(address, len(data)):
                write(remote, address, data)

        def resume_and_fill_cache(remote: GdbClient) -> None:
            evicted.clear()
            resume(remote)

        monkeypatch.setattr(GdbClient, "read", read_past_cache)
        monkeypatch.setattr(GdbClient, "write", write_past_cache)
        monkeypatch.setattr(GdbClient, "resume", resume_and_fill_cache)
        image = known_image(tmp_path, simulated.profile)
        Bench(simulated, ProbeSetup(simulated.gdb, timeout=60), image).success()
