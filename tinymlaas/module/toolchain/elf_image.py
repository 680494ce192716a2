"""Reads linked images: the sections and symbols of an ELF file, and the linker's map."""

from __future__ import annotations

import contextlib
import io
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from tinymlaas.contract.errors import CompilerCrashed

# The "Linker script and memory map" of GNU ld lists section, address, size and file. A long section
# name has a line of its own.
_MAP_START = "Linker script and memory map"
_MAP_LINE = re.compile(
    r"^ ([.\w]\S*)\s+0x([0-9a-f]+)\s+0x([0-9a-f]+) (\S.*)$", re.MULTILINE | re.IGNORECASE
)
# lld lists both addresses, size, alignment, and file:(section).
_LLD_LINE = re.compile(r"^ *(\w+) +\w+ +([0-9a-f]+) +\d+ +(\S+):\((\.\S+)\)$", re.MULTILINE)
# The lines below the output section, up to the next one, whose name follows after a single space.
_LLD_WEIGHTS = re.compile(r" \d+ \.weights\n((?: *\w+ +\w+ +\w+ +\d+  .*\n)*)")
# The bits of a section's sh_flags, from the System V ABI.
_SHF_ALLOC = 0x2
_SHF_EXECINSTR = 0x4
_SHF_WRITE = 0x1
_SHF_TLS = 0x400
# The prefixes of the sections that hold constants.
_CONSTANTS = (".rodata", ".srodata", ".data.rel.ro", ".progmem")
_AR_MAGIC = b"!<arch>\n"
_AR_HEADER = 60


@dataclass(frozen=True)
class Section:
    """One section that needs memory at run time. `address` is where it runs, `load` where its
    initial contents are stored (the same, unless start-up code copies it); `size` is in bytes.
    """

    name: str
    address: int
    load: int
    size: int
    writable: bool
    # Whether the file holds its content; zeroed memory such as .bss has none.
    stored: bool
    executable: bool


@dataclass(frozen=True)
class ModuleBytes:
    """The bytes of code and of weights that a module contributes to a linked firmware."""

    code: int
    weights: int


class DamagedObject(CompilerCrashed):
    """A file that should be ELF cannot be read."""


def _open_elf(file: BinaryIO) -> Any:
    """Read `file` with pyelftools, which is imported only here."""
    from elftools.elf.elffile import ELFFile

    return ELFFile(file)


def _parser_errors() -> tuple[type[Exception], ...]:
    """Return the errors that pyelftools raises for a damaged file, as it checks little."""
    from elftools.common.exceptions import ELFError

    return (ELFError, ValueError, KeyError, TypeError, AttributeError, IndexError, OverflowError)


def machine_of_object(path: Path) -> str | None:
    """Return the machine in an object's ELF header (``EM_ARM``); None if `path` is not ELF.

    Raises:
        DamagedObject: its header is valid, but its sections are not.
    """
    with path.open("rb") as file:
        try:
            elf = _open_elf(file)
            machine = str(elf["e_machine"])
        except _parser_errors():
            return None
        with _wrap_parser_errors():
            list(_iter_allocated_sections(elf))
        return machine


def read_sections(path: Path) -> tuple[Section, ...]:
    """Return all non-empty sections of the executable `path` that need memory."""
    with path.open("rb") as file:
        return tuple(_iter_allocated_sections(_open_elf(file)))


def parse_sections(file: BinaryIO) -> tuple[Section, ...]:
    """Return the sections of a user's executable that need memory.

    Raises:
        DamagedObject: it is no valid ELF file.
    """
    with _wrap_parser_errors():
        return tuple(_iter_allocated_sections(_open_elf(file)))


def _iter_allocated_sections(elf: Any) -> Iterator[Section]:
    """Yield the non-empty sections that need memory, with load addresses from their segments."""
    segments = [segment for segment in elf.iter_segments() if segment["p_type"] == "PT_LOAD"]
    for section in elf.iter_sections():
        flags = section["sh_flags"]
        # .tbss needs no memory itself: it describes the zeros of each thread.
        takes_memory = flags & _SHF_ALLOC and section["sh_size"] > 0
        thread_zeros = flags & _SHF_TLS and section["sh_type"] == "SHT_NOBITS"
        if not takes_memory or thread_zeros:
            continue
        address = section["sh_addr"]
        load_offset = 0
        for segment in segments:
            if segment["p_vaddr"] <= address < segment["p_vaddr"] + max(segment["p_memsz"], 1):
                load_offset = segment["p_paddr"] - segment["p_vaddr"]
                break
        yield Section(
            name=section.name,
            address=address,
            load=address + load_offset,
            size=section["sh_size"],
            # An AVR's .data is in RAM also if it has only constants, which newer linkers mark.
            writable=bool(flags & _SHF_WRITE) or section.name == ".data",
            stored=section["sh_type"] != "SHT_NOBITS",
            executable=bool(flags & _SHF_EXECINSTR),
        )


def object_sections(archive: bytes) -> tuple[Section, ...]:
    """Return the sections of all objects in a static library that will need memory.

    They have no place yet: all addresses are 0.

    Raises:
        DamagedObject: an object is no valid ELF file.
    """
    sections: list[Section] = []
    with _wrap_parser_errors():
        for member in iter_archive_members(archive):
            sections.extend(_iter_allocated_sections(_open_elf(io.BytesIO(member))))
    return tuple(sections)


@contextlib.contextmanager
def _wrap_parser_errors() -> Iterator[None]:
    """Turn pyelftools' errors about a damaged file into a `DamagedObject`."""
    try:
        yield
    except _parser_errors() as error:
        reason = str(error)[:100] or type(error).__name__
        raise DamagedObject(f"a compiled object is not a valid ELF file: {reason}") from None


def iter_archive_members(archive: bytes) -> Iterator[bytes]:
    """Yield the files of a GNU ar archive: each has a 60-byte header with its size at 48, and is
    padded to an even length.

    A name of a slash without a number is the symbol index or the table of long names.
    """
    offset = len(_AR_MAGIC)
    while offset + _AR_HEADER <= len(archive):
        name = archive[offset : offset + 16].rstrip()
        size = int(archive[offset + 48 : offset + 58])
        start = offset + _AR_HEADER
        if name not in (b"/", b"//", b"/SYM64/"):
            yield archive[start : start + size]
        offset = start + size + size % 2


def symbol_size(path: Path, name: str) -> int:
    """Return the size in bytes of object `name` in the executable `path`; 0 if it is missing."""
    with path.open("rb") as file:
        table = _open_elf(file).get_section_by_name(".symtab")
        symbols = table.get_symbol_by_name(name) if table is not None else None
        return int(symbols[0]["st_size"]) if symbols else 0


def symbol_addresses(path: Path, names: Sequence[str]) -> list[int]:
    """Return the address of each of the symbols `names` in the executable `path`; 0 if absent."""
    with path.open("rb") as file:
        table = _open_elf(file).get_section_by_name(".symtab")
        addresses = {symbol.name: int(symbol["st_value"]) for symbol in table.iter_symbols()}
    return [addresses.get(name, 0) for name in names]


def function_at(path: Path, address: int) -> str | None:
    """Return the name of the function in the executable `path` that contains `address`."""
    with path.open("rb") as file:
        table = _open_elf(file).get_section_by_name(".symtab")
        for symbol in table.iter_symbols() if table is not None else ():
            start = symbol["st_value"] & ~1  # the lowest bit marks Thumb code
            if symbol["st_info"]["type"] == "STT_FUNC" and 0 <= address - start < symbol["st_size"]:
                return str(symbol.name)
    return None


def module_bytes_from_map(linker_map: str, name: str) -> ModuleBytes:
    """Return the size that ``lib<name>.a`` adds to an image, according to the linker's map."""
    _, _, placed = linker_map.partition(_MAP_START)
    code = weights = 0
    # Each line is a section, its address, its size and its file. lld's are put in that order.
    lines = _MAP_LINE.findall(placed) or [(m[3], *m[:3]) for m in _LLD_LINE.findall(linker_map)]
    # Our linker scripts put the module's constants there, whatever their section is called.
    in_weights = _MAP_LINE.findall(placed.partition("\n.weights ")[2].partition("\n\n")[0])
    weight_sections = {line[0] for line in in_weights}
    weight_sections |= {
        m[3] for part in _LLD_WEIGHTS.findall(linker_map) for m in _LLD_LINE.findall(part)
    }
    for section, _address, size, file in lines:
        if f"lib{name}.a(" not in file:
            continue
        if section.startswith(".text"):
            code += int(size, 16)
        elif section in weight_sections or section.startswith(_CONSTANTS):
            weights += int(size, 16)
    return ModuleBytes(code, weights)
