"""Generates the files of a model that MicroPython imports without being rebuilt.

The machine code is the module's position-independent image, behind one small function that
MicroPython calls. Both are written as an .mpy file of version 6.3, whose format is in MicroPython's
docs/reference/mpyfiles.rst and py/persistentcode.c. The file has no relocations, because the loader
never frees code that has any. That small function is called the glue (`module.micropython_glue`).
"""

from __future__ import annotations

import keyword
import platform
import struct
from collections.abc import Mapping
from enum import IntEnum

from tinymlaas.contract.device import CapabilityClass, Core, Fpu, MemoryKind
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.tensors import DType
from tinymlaas.module import graph_scales, image
from tinymlaas.module.archive import Archive
from tinymlaas.module.exports import esp32_memory
from tinymlaas.module.exports.example import ExampleTensor, build_example
from tinymlaas.module.exports.package import PackageMetadata, legal_files, path_placeholders, render
from tinymlaas.module.exports.requirements import MemoryCheck
from tinymlaas.module.exports.systems import MICROPYTHON
from tinymlaas.module.micropython_glue import TYPECODES, Glue, count_array_bytes
from tinymlaas.module.record import read_record
from tinymlaas.targets.cores import record_of

# MicroPython imports its own module instead of the model, or the model instead of a module that
# programs need (docs/library/index.rst). A board's boot.py and main.py are found before lib/.
_RESERVED_NAMES = frozenset(
    """array asyncio binascii bluetooth boot builtins cmath collections errno esp esp32 example
    framebuf gc hashlib heapq io json machine main math micropython network os platform pyb random
    re rp2 select socket ssl stm struct sys time uctypes vfs""".split()  # noqa: SIM905
)
_VERSION = 6
_SUB_VERSION = 3
_SMALL_INT_BITS = 31
# A block of code begins with its length, shifted left by 3. These two go into the low bits.
_HAS_CHILDREN = 4
_MACHINE_CODE = 2
_FUNCTION_TABLE_OBJECT = b"\0"  # MP_PERSISTENT_OBJ_FUN_TABLE
_ESP32_WITHOUT_PSRAM = ("esp32c2", "esp32c3", "esp32c6", "esp32h2")
_PYTHON_HEAP_BYTES = 3 << 10  # the bytecode and objects of NAME.py, rounded up
# A prelude; MAKE_FUNCTION 0; STORE_NAME call; LOAD_CONST_NONE; RETURN_VALUE (py/bc0.h)
_DEFINE_CALL = bytes.fromhex("000200 3200 1601 51 63")


class _Architecture(IntEnum):
    """MicroPython's numbers of instruction sets. A Cortex-M also loads the lower Arm ones."""

    X64 = 2
    ARMV6M = 4
    ARMV7M = 5
    ARMV7EM = 6
    ARMV7EMSP = 7
    ARMV7EMDP = 8
    RV32IMC = 11


def check_exportable(archive: Archive) -> None:
    """Raise a UsageError if MicroPython could not import this module."""
    manifest = archive.manifest
    MICROPYTHON.check_core_supported(manifest.target.core)
    if manifest.target.core is Core.HOST and platform.machine() != "x86_64":
        raise UsageError(
            "MicroPython loads no machine code for this machine's processor, which the module "
            "was compiled for: compile for a board, with --board"
        )
    if keyword.iskeyword(manifest.name) or manifest.name in _RESERVED_NAMES:
        raise UsageError(
            f"MicroPython cannot import a model called {manifest.name}: compile it with another "
            "--name"
        )


def make_files(
    archive: Archive, release: PackageMetadata, module_image: image.Image, glue: Glue
) -> dict[str, bytes]:
    """Return the package's files by path, given the module's image and the linked glue."""
    manifest = archive.manifest
    names = path_placeholders(archive, MICROPYTHON, release)
    name = manifest.name
    example = build_example(archive)
    code = _encode_mpy(f"{name}_code", manifest.target, glue, module_image)
    specs = [tensor.spec for tensor in graph_scales.io_tensors_with_scales(archive)]
    front_end = manifest.front_end
    facts = {
        **names,
        "license": release.license,
        "manifest": manifest,
        "digest": archive.digest,
        "example": example,
        "extras": [],
        "inputs": specs[: len(manifest.inputs)],
        "outputs": specs[len(manifest.inputs) :],
        "typecodes": TYPECODES,
        "count_bytes": count_array_bytes,
        "literal": ascii,  # names come from the model, and must stay text
        "classes": read_record(archive).classes,
        "features": front_end.features.model_dump(mode="json") if front_end else None,
        "heap_bytes": _count_heap_bytes(manifest, len(code)),
        "architecture": (architecture := _find_architecture(manifest.target)).name.lower(),
        "min_version": "1.25" if architecture is _Architecture.RV32IMC else "1.23",
    }
    files = {
        path.format(**names): render(template, facts)
        for path, template in MICROPYTHON.files.items()
    }
    tensors = (*example.inputs, *example.outputs)
    golden = b"".join(
        _to_array_bytes(example_tensor, sample)
        for sample in range(example.samples)
        for example_tensor in tensors
    )
    files |= {f"lib/{name}_code.mpy": code, f"lib/{name}_golden.bin": golden}
    board = esp32_memory.find_board(archive)
    if board and board.idf_target in _ESP32_WITHOUT_PSRAM:  # elsewhere the heap may be larger
        memory = check_memory(archive, files)
        if not memory.fits:
            raise esp32_memory.ExportTooLarge(memory.note)
    return dict(sorted((files | legal_files(archive, facts)).items()))


def check_memory(archive: Archive, files: Mapping[str, bytes]) -> MemoryCheck:
    """Compare the heap that importing the package's `files` takes with the board's RAM."""
    manifest = archive.manifest
    ram = manifest.target.capacity(MemoryKind.RAM)
    if ram is None:
        return MemoryCheck()
    code = len(files[f"lib/{manifest.name}_code.mpy"])
    heap = _count_heap_bytes(manifest, code)
    # The ESP32's port copies the code into executable RAM (esp_native_code_commit).
    is_copied = _find_architecture(manifest.target) is _Architecture.RV32IMC
    peak = max(heap, 2 * code) if is_copied else heap
    takes = (
        f"MicroPython loads code and weights into its heap, so {manifest.name} takes about "
        f"{heap:,} B of it{f' ({peak:,} B during the import on an ESP32)' * (peak > heap)}"
    )
    if peak > ram:
        return MemoryCheck(
            f"{takes}, but the board has {ram:,} B of RAM. Unless its heap is in external RAM, "
            "make the model smaller, or export it as C, which leaves the weights in flash",
            fits=False,
        )
    return MemoryCheck(
        f"{takes}, or {peak / ram:.0%} of the board's RAM; compare that with gc.mem_free()"
    )


def _count_heap_bytes(manifest: ModuleManifest, code_bytes: int) -> int:
    outputs = sum(count_array_bytes(output.spec) for output in manifest.outputs)
    return code_bytes + manifest.arena.size + outputs + _PYTHON_HEAP_BYTES


def _to_array_bytes(tensor: ExampleTensor, sample: int) -> bytes:
    """Return one sample as the bytes of a MicroPython array, which holds float16 as float32."""
    data = tensor.samples[sample]
    size = tensor.spec.size
    if tensor.spec.dtype is not DType.FLOAT16:
        return data
    return struct.pack(f"<{size}f", *struct.unpack(f"<{size}e", data))


def _find_architecture(target: CapabilityClass) -> _Architecture:
    # This is the version of the Thumb instruction set, 1 or 2. It is 0 on all but a Cortex-M.
    thumb = record_of(target.core).thumb
    if not thumb:
        return _Architecture.X64 if target.core is Core.HOST else _Architecture.RV32IMC
    if target.fpu is not Fpu.NONE:
        return _Architecture.ARMV7EMDP if target.fpu is Fpu.DOUBLE else _Architecture.ARMV7EMSP
    if thumb == 1:
        return _Architecture.ARMV6M
    return _Architecture.ARMV7EM if target.dsp else _Architecture.ARMV7M


def _encode_mpy(
    module: str, target: CapabilityClass, glue: Glue, module_image: image.Image
) -> bytes:
    """Return an .mpy file that defines `call`. Its code is a jump, the glue, and the image."""
    architecture = _find_architecture(target)
    word_bytes = 8 if architecture is _Architecture.X64 else 4
    # The jump is padded to `image.ALIGNMENT` bytes, and the glue follows it.
    entry_offset, distance_offset = (image.ALIGNMENT + offset for offset in glue.offsets)
    code = bytearray(
        _encode_jump(architecture, entry_offset).ljust(image.ALIGNMENT, b"\0") + glue.content
    )
    # The glue finds the image by this word, which holds the distance from itself to the image.
    code[distance_offset : distance_offset + word_bytes] = (len(code) - distance_offset).to_bytes(
        word_bytes, "little"
    )
    # The image's code and constants end where its table of tensors begins, which is left out.
    code += module_image.content[: module_image.tensors - image.HEADER_BYTES]
    names = [f"{module}.mpy".encode(), b"call"]
    return b"".join(
        (
            bytes((ord("M"), _VERSION, architecture << 2 | _SUB_VERSION, _SMALL_INT_BITS)),
            _encode_number(len(names)),
            _encode_number(1),  # constant objects
            # The clear lowest bit of a length says that the string follows, and is no built-in one.
            *(_encode_number(len(name) << 1) + name + b"\0" for name in names),
            _FUNCTION_TABLE_OBJECT,
            _encode_number(len(_DEFINE_CALL) << 3 | _HAS_CHILDREN) + _DEFINE_CALL,
            _encode_number(1),  # children
            _encode_number(len(code) << 3 | _MACHINE_CODE) + code,
            _encode_number(0),  # scope flags
        )
    )


def _encode_jump(architecture: _Architecture, to: int) -> bytes:
    """Return an instruction at offset 0 that jumps to the offset `to`, which is below 2 KiB."""
    if to >= 2048:
        raise UsageError(
            "the model has too many inputs and outputs for MicroPython. Export the module as C "
            "instead"
        )
    # x86 counts the distance from the end of the 5-byte jump, and Thumb from its address plus 4.
    if architecture is _Architecture.X64:
        return struct.pack("<Bi", 0xE9, to - 5)  # JMP
    if architecture is _Architecture.RV32IMC:
        return struct.pack("<I", to << 20 | 0x6F)  # JAL x0
    return struct.pack("<H", 0xE000 | (to - 4) >> 1)  # B; the shift drops the Thumb bit


def _encode_number(number: int) -> bytes:
    """Return seven bits in each byte, the highest first; all bytes but the last have bit 7 set."""
    encoded = [number & 0x7F]
    while number := number >> 7:
        encoded.insert(0, 0x80 | number & 0x7F)
    return bytes(encoded)
