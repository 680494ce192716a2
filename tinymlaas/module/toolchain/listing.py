"""Reads sections, symbols and instructions of a linked program in the sandbox.

objdump does that, or else Capstone, which comes with the extra `standalone`.
"""

from __future__ import annotations

import importlib.util
import re
from bisect import bisect_right
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.system import tool_paths, tools
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of
from tinymlaas.targets.instructions import Instruction, decode_riscv, decode_thumb
from tinymlaas.targets.p4_pie_instructions import disassemble_p4_pie
from tinymlaas.targets.xtensa_instructions import decode_xtensa

_TIMEOUT = 120.0
_EXECUTABLE = 4  # SHF_EXECINSTR
# The lines of objdump's output. A section gives its name, size and address.
_SECTION = re.compile(r"^ +\d+ (\S+) +([0-9a-f]{8})  ([0-9a-f]{8})", re.MULTILINE)
# The section .text gives its size and its offset in the file.
_CODE = re.compile(r"^ +\d+ \.text +(\w{8})  \w{8}  \w{8}  (\w{8})", re.MULTILINE)
# A symbol gives its address, scope, kind (function or object), size and name.
_SYMBOL = re.compile(r"^([0-9a-f]{8}) (.).{5}([FO]) \S+\t([0-9a-f]{8}) (?:\S+ )?(\S+)$", re.M)
# An instruction gives its address, encoding, mnemonic and operands.
_LINE = re.compile(r"^ *([0-9a-f]+):\t([0-9a-f ]+)\t(\S*)\t?([^\t\n<]*)", re.MULTILINE)
# Thumb's If-Then instruction, which makes up to four later ones conditional.
_IT = re.compile(r"it[te]*$")
_IT_BLOCK_BYTES = 18  # an IT of 2 bytes, and up to four instructions of 4
# Suffixes of compressed RISC-V instructions that use the stack pointer, as in c.addi16sp.
_STACK_FORMS = re.compile(r"(16sp|4spn|sp)$")
# In their compressed form, the destination is also the first source, and is written only once.
_DESTRUCTIVE = ("add", "addi", "sub", "and", "andi", "or", "xor", "slli", "srli", "srai")


class ListedSymbol(NamedTuple):
    """A function or an array. `name` is without the suffix of gcc's copies (``.isra.0``)."""

    name: str
    address_range: range
    function: bool
    local: bool


class DisassembledLine(NamedTuple):
    """A disassembled instruction. An unknown one has no `mnemonic`."""

    address: int
    size: int
    mnemonic: str
    operands: str

    @property
    def end(self) -> int:
        """The address after it."""
        return self.address + self.size


class Listing(Protocol):
    """The disassembly, sections and symbols of a linked program."""

    sections: dict[str, range]
    symbols: tuple[ListedSymbol, ...]

    def function_addresses(self, name: str) -> range:
        """Return the addresses of an external function; empty if there is none."""
        return next(
            (s.address_range for s in self.symbols if s.name == name and not s.local), range(0)
        )

    def instruction_at(self, address: int) -> Instruction:
        """Decode the instruction at `address`. Bytes that are taken for data count as a nop."""

    def line_at(self, address: int) -> DisassembledLine | None:
        """Return the text of the Thumb or RV32 instruction at `address`; None for data."""

    def word_at(self, address: int) -> int:
        """Return the 32-bit constant that lies among the code at `address`."""

    def list_lines(self, address_range: range) -> Iterator[DisassembledLine]:
        """Yield the instructions of a function."""
        address = address_range.start
        while address < address_range.stop:
            line = self.line_at(address)
            if line is not None:
                yield line
            address = line.end if line else address + 2


def read_listing(
    program: Path, core: Core, *, with_capstone: bool = False, start: int = 0
) -> Listing:
    """Read `program` with objdump; with Capstone if that is asked for, or objdump is missing.

    No code below the address `start` is needed.
    """
    if with_capstone or not _has_objdump(core):
        return CapstoneListing(program, core)
    return ObjdumpListing(program, core, start)


def can_disassemble(core: Core) -> bool:
    """Return whether this machine has a disassembler for `core`. Capstone lacks Helium."""
    suits_capstone = not record_of(core).mve and family_of(core) is not CoreFamily.XTENSA
    return _has_objdump(core) or (
        suits_capstone and importlib.util.find_spec("capstone") is not None
    )


def _objdump_and_package(core: Core) -> tuple[str, str]:
    cross = record_of(core).tools
    return cross.program("objdump"), cross.packages


def _has_objdump(core: Core) -> bool:
    return tool_paths.find_tool(_objdump_and_package(core)[0]) is not None


class ObjdumpListing(Listing):
    """A linked program as objdump lists it."""

    def __init__(self, program: Path, core: Core, start: int = 0) -> None:
        """Disassemble `program` from the address `start` on.

        Raises:
            ToolchainError: objdump is missing or failed.
        """
        xtensa = family_of(core) is CoreFamily.XTENSA
        options = ("-h", "-t") if xtensa else ("-h", "-t", "-d", "-z", f"--start-address={start}")
        command = [tools.require(*_objdump_and_package(core)), *options, program.name]
        command += record_of(core).objdump_flags
        done = tools.run(command, program.parent, _TIMEOUT)
        if done.returncode != 0:
            raise ToolchainError(
                f"objdump cannot read the module: {done.stderr.strip()[:200]}. Run 'tinymlaas "
                "doctor' to check the tools"
            )
        tables, _, code = done.stdout.partition("\nDisassembly of section")
        self.sections = {
            name: _to_range(address, size) for name, size, address in _SECTION.findall(tables)
        }
        self.symbols = tuple(_parse_symbols(tables))
        # By address: the hexadecimal digits of an instruction, its mnemonic and its operands.
        self._lines = {int(address, 16): tuple(rest) for address, *rest in _LINE.findall(code)}
        if family_of(core) is CoreFamily.RV32:
            self._name_vector_instructions()
        self._decode = decode_riscv if family_of(core) is CoreFamily.RV32 else decode_thumb
        # objdump does not disassemble Xtensa code here; its bytes are decoded directly.
        self._code = _read_code(program, tables) if xtensa else None
        self._decoded: dict[tuple[str, ...], Instruction] = {}

    def _name_vector_instructions(self) -> None:
        """Give the ESP32-P4's vector instructions their text; objdump takes them for data."""
        for address, (digits, mnemonic, _) in self._lines.items():
            if mnemonic == ".word" and (text := disassemble_p4_pie(int(digits, 16))):
                self._lines[address] = (digits, *text)

    def instruction_at(self, address: int) -> Instruction:
        """Decode the instruction at `address`. Bytes that objdump takes for data count as a nop."""
        if self._code is not None:
            offset = address - self.sections[".text"].start
            return decode_xtensa(self._code[offset : offset + 4])
        line = self._lines.get(address, ("", "nop", ""))
        if line not in self._decoded:
            size = len(line[0].replace(" ", "")) // 2
            self._decoded[line] = self._decode(line[1], line[2], size)
        return self._decoded[line]

    def line_at(self, address: int) -> DisassembledLine | None:
        """Return the text of the instruction at `address`; None for data."""
        digits, mnemonic, operands = self._lines.get(address, ("", ".word", ""))
        if mnemonic in (".word", ".short", ".byte"):
            return None
        valid_mnemonic = "" if mnemonic.startswith(".") else mnemonic
        return DisassembledLine(
            address, len(digits.replace(" ", "")) // 2, valid_mnemonic, operands.strip()
        )

    def word_at(self, address: int) -> int:
        """Return the 32-bit constant that lies among the code at `address`."""
        return int(self._lines[address][0], 16)


class CapstoneListing(Listing):
    """A linked program for a Cortex-M or RV32, read with pyelftools and Capstone."""

    def __init__(self, program: Path, core: Core) -> None:
        import capstone as cs
        from elftools.elf.elffile import ELFFile

        with program.open("rb") as file:
            elf: Any = ELFFile(file)
            self.sections = {
                section.name: range(section["sh_addr"], section["sh_addr"] + section["sh_size"])
                for section in elf.iter_sections()
            }
            table = list(elf.get_section_by_name(".symtab").iter_symbols())
            number, code = next(
                (number, section)
                for number, section in enumerate(elf.iter_sections())
                if section["sh_flags"] & _EXECUTABLE
            )
            self._code: bytes = code.data()
        self._address_range = self.sections[code.name]
        self.symbols = tuple(_read_symbols(table))
        # The ELF's mapping symbols: each begins data ($d) or code.
        self._marks = sorted(
            (symbol["st_value"] & ~1, not symbol.name.startswith("$d"))
            for symbol in table
            if symbol.name.startswith("$") and symbol["st_shndx"] == number
        )
        self._riscv = family_of(core) is CoreFamily.RV32
        if self._riscv:
            self._capstone = cs.Cs(cs.CS_ARCH_RISCV, cs.CS_MODE_RISCV32 | cs.CS_MODE_RISCVC)
        else:
            mode = cs.CS_MODE_THUMB | cs.CS_MODE_MCLASS | cs.CS_MODE_V8
            self._capstone = cs.Cs(cs.CS_ARCH_ARM, mode)
        self._lines: dict[int, DisassembledLine] = {}
        self._decoded: dict[int, Instruction] = {}

    def instruction_at(self, address: int) -> Instruction:
        """Decode the instruction at `address`. An unknown one counts as a nop."""
        if address not in self._decoded:
            line = self._disassemble(address) or DisassembledLine(address, 0, "nop", "")
            decode = decode_riscv if self._riscv else decode_thumb
            self._decoded[address] = decode(line.mnemonic, line.operands, line.size)
        return self._decoded[address]

    def line_at(self, address: int) -> DisassembledLine | None:
        """Return the text of the instruction at `address`; None for data."""
        # The last mapping symbol up to the address says whether code lies there.
        marks = bisect_right(self._marks, (address, True))
        if address not in self._address_range:
            return None
        if marks and not self._marks[marks - 1][1]:
            return self._find_vector_instruction(address)
        return self._disassemble(address) or DisassembledLine(address, 2, "", "")

    def word_at(self, address: int) -> int:
        """Return the 32-bit constant that lies among the code at `address`."""
        offset = address - self._address_range.start
        return int.from_bytes(self._code[offset : offset + 4], "little")

    def _find_vector_instruction(self, address: int) -> DisassembledLine | None:
        """Return the ESP32-P4's vector instruction at `address`, which is marked as data."""
        text = disassemble_p4_pie(self.word_at(address)) if self._riscv else None
        return DisassembledLine(address, 4, *text) if text else None

    def _disassemble(self, address: int) -> DisassembledLine | None:
        """Read the instruction at `address`, and with an IT the instructions that it governs."""
        if vector := self._find_vector_instruction(address):
            return vector
        if address not in self._lines:
            offset = address - self._address_range.start
            instructions = self._capstone.disasm_lite(
                self._code[offset : offset + _IT_BLOCK_BYTES], address
            )
            lines = list(map(DisassembledLine._make, instructions))
            first = lines[0].mnemonic if lines else ""
            # An IT block has as many instructions, with the IT, as its mnemonic has letters.
            for line in lines[: len(first) if _IT.match(first) else 1]:
                self._lines[line.address] = _respell_riscv(line) if self._riscv else line
        return self._lines.get(address)


def _respell_riscv(line: DisassembledLine) -> DisassembledLine:
    """Return Capstone's line as objdump has it: not compressed, and with an absolute target."""
    name = line.mnemonic
    operands = line.operands.split(", ")
    if name.startswith("c."):
        name = _STACK_FORMS.sub("", name.removeprefix("c."))
        if name in _DESTRUCTIVE:
            operands.insert(0, operands[0])
    if name.startswith("b") or name in ("j", "jal"):
        operands[-1] = hex(line.address + int(operands[-1], 0))
    return line._replace(mnemonic=name, operands=", ".join(operands))


def _read_symbols(table: list[Any]) -> Iterator[ListedSymbol]:
    for symbol in table:
        info = symbol["st_info"]
        start = symbol["st_value"]
        if (function := info["type"] == "STT_FUNC") or info["type"] == "STT_OBJECT":
            start &= ~1 if function else ~0  # the lowest bit marks Thumb code
            address_range = range(start, start + symbol["st_size"])
            yield ListedSymbol(
                symbol.name.partition(".")[0], address_range, function, info["bind"] == "STB_LOCAL"
            )


def _read_code(program: Path, tables: str) -> bytes:
    """Return the bytes of the section ``.text``, whose position in the file is in `tables`."""
    ((size, offset),) = _CODE.findall(tables)
    with program.open("rb") as file:
        file.seek(int(offset, 16))
        return file.read(int(size, 16))


def _parse_symbols(tables: str) -> Iterator[ListedSymbol]:
    for address, scope, kind, size, name in _SYMBOL.findall(tables):
        yield ListedSymbol(
            name.partition(".")[0], _to_range(address, size), kind == "F", scope == "l"
        )


def _to_range(address: str, size: str) -> range:
    return range(int(address, 16), int(address, 16) + int(size, 16))
