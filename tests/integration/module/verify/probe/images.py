"""Images whose behaviour is known, made from a few lines of assembly."""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path

from tinymlaas.contract.device import DeviceProfile
from tinymlaas.module.image import ANYWHERE, HEADER_BYTES, Image

# The input is two words: what to do, and a number. The output is one word.
COUNT, FAULT, HANG, FAIL, SMASH_STUB = range(5)
_ARM = """
    .syntax unified
setup: movs r0, #0; bx lr
run:   ldr r1, [r0]; ldr r2, [r0, #4]
       cmp r1, #1; beq fault
       cmp r1, #2; beq hang
       cmp r1, #3; beq fail
       cmp r1, #4; beq smash
       adds r3, r2, #1; str r3, [r0, #8]
1:     subs r2, #1; bne 1b
       movs r0, #0; bx lr
fault: push {r4, lr}; movs r4, #0; udf #0
hang:  push {r4, lr}; movs r4, #0
2:     b 2b
fail:  movs r0, #7; bx lr
smash: lsrs r1, r0, #10; lsls r1, r1, #10; adds r1, #128
3:     subs r0, #4; str r2, [r0]; cmp r0, r1; bhi 3b
       b 2b
"""
_RISCV = """
    .option norvc
setup: li a0, 0; ret
run:   lw t1, 0(a0); lw t2, 4(a0)
       li t0, 1; beq t1, t0, fault
       li t0, 2; beq t1, t0, hang
       li t0, 3; beq t1, t0, fail
       li t0, 4; beq t1, t0, smash
       addi t0, t2, 1; sw t0, 8(a0)
1:     addi t2, t2, -1; bnez t2, 1b
       li a0, 0; ret
fault: addi sp, sp, -16; li s0, 0; unimp
hang:  addi sp, sp, -16; li s0, 0
2:     j 2b
fail:  li a0, 7; ret
smash: andi t1, a0, -1024
3:     addi a0, a0, -4; sw t2, 0(a0); bgtu a0, t1, 3b
       j 2b
"""


def order(what: int, number: int = 1) -> list[bytes]:
    """Return a sample. `COUNT` loops `number` times over two instructions, and adds 1 to it."""
    return [struct.pack("<II", what, number)]


def known_image(folder: Path, profile: DeviceProfile) -> Image:
    arm = profile.core.value.startswith("cortex")
    prefix = "arm-none-eabi-" if arm else "riscv64-unknown-elf-"
    flags = ["-mthumb", "-mcpu=cortex-m0"] if arm else ["-march=rv32i", "-mabi=ilp32"]
    (folder / "known.s").write_text(_ARM if arm else _RISCV)
    link = ["-nostdlib", "-Wl,-Ttext=0,-e0", "known.s", "-o", "known.elf"]
    subprocess.run([f"{prefix}gcc", *flags, *link], cwd=folder, check=True)
    subprocess.run([f"{prefix}objcopy", "-Obinary", "known.elf", "known"], cwd=folder, check=True)
    code = (folder / "known").read_bytes().ljust(1024, b"\0")
    tensors = struct.pack("<II12xII12x", 0, 8, 8, 4)
    return Image(
        name="known",
        target=profile.capability_class(),
        version=0,
        address=ANYWHERE,
        setup=HEADER_BYTES + (1 if arm else 0),
        run=HEADER_BYTES + (5 if arm else 8),
        arena_bytes=16,
        arena_alignment=4,
        stack_bytes=16,
        tensors=HEADER_BYTES + len(code),
        inputs=1,
        outputs=1,
        selftest=HEADER_BYTES + len(code) + len(tensors),
        model_digest="0" * 64,
        content=code + tensors,
    )
