"""Something else, such as DMA, writes to the borrowed RAM as it is given back."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.probe.boards import memory, qemu_board
from tinymlaas.contract.device import MemoryKind
from tinymlaas.module.verify.probe import stub_code
from tinymlaas.module.verify.probe.connection import ProbeSetup, connect
from tinymlaas.module.verify.probe.errors import BoardNeedsReset
from tinymlaas.module.verify.probe.remote import GdbClient


@pytest.mark.usefixtures("quick_clock")
def test_registers_are_restored_even_if_borrowed_ram_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = GdbClient.write
    with qemu_board(tmp_path, "mps2-an386") as simulated:
        profile = simulated.profile
        buffer = memory(profile, MemoryKind.RAM).start + 0x1000  # the firmware does not check it

        def with_dma(remote: GdbClient, address: int, data: bytes) -> None:
            write(remote, address, data)
            if address == buffer and len(data) > len(stub_code.ARM):  # the saved RAM
                write(remote, address, bytes([data[0] ^ 1]))

        monkeypatch.setattr(GdbClient, "write", with_dma)
        connection = ProbeSetup(simulated.gdb, ram=buffer, timeout=60)
        with (
            pytest.raises(BoardNeedsReset, match="reads back changed"),
            connect(connection, profile.capability_class(), profile) as board,
        ):
            board.self_test()
        simulated.assert_unharmed()
