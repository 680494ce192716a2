"""Reads and changes the symbols and sections of a relocatable ELF object, for any machine.

objcopy does that only for the machines that it was built for, and a vendor's core, an MSP430 or
zig has none. The layouts are those of the System V gABI, chapter 4.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from tinymlaas.module.toolchain.elf_image import DamagedObject, iter_archive_members

MAGIC = b"\x7fELF"
# These take the place of a section's number in `Symbol.section`.
UNDEFINED = 0
COMMON = -1
_ABSOLUTE = -2
# Section types (SHT_…).
_SYMTAB = 2
_RELA = 4
_REL = 9
_GROUP = 17
_SYMTAB_SHNDX = 18
_STARTUP_TYPES = (14, 15, 16)  # the arrays of constructors and destructors
_WRITE_ALLOC = 0x3  # the flags SHF_WRITE and SHF_ALLOC
# Section numbers from here on have special meanings (SHN_LORESERVE).
_RESERVED = 0xFF00
_SHN_COMMON = 0xFFF2
_XINDEX = 0xFFFF  # the real number does not fit 16 bits, and is stored elsewhere
# The symbol types of ordinary and of thread-local variables.
_STT_OBJECT = 1
_STT_TLS = 6
# Only a loader writes these: they hold addresses.
_RELOCATED_SECTIONS = (".data.rel.ro", ".got", ".eh_frame", ".gcc_except_table")


class SectionHeader(NamedTuple):
    """An ELF section header, with its fields in file order.

    Attributes:
        name: ``sh_name``, the offset of its name in the string table.
        kind: ``sh_type``, such as a symbol table or relocations.
        flags: ``sh_flags``, such as writable and allocated.
        address: ``sh_addr``, its address in memory.
        offset: ``sh_offset``, where its content begins in the file, in bytes.
        size: ``sh_size``, in bytes.
        link: ``sh_link``, the index of a related section, such as a symbol table's strings.
        info: ``sh_info``: the section that relocations apply to, or the symbol that names a group.
        alignment: ``sh_addralign``, in bytes.
        entry_size: ``sh_entsize``, the bytes of an entry if the section is a table.
    """

    name: int
    kind: int
    flags: int
    address: int
    offset: int
    size: int
    link: int
    info: int
    alignment: int
    entry_size: int


class Symbol(NamedTuple):
    """An entry of an ELF symbol table. A weak symbol also counts as `external`."""

    name: str
    external: bool
    variable: bool
    section: int
    size: int


class ElfObject:
    """A parsed relocatable ELF object file: its sections, symbols and relocations."""

    def __init__(self, data: bytes) -> None:
        """Parse the bytes of an ELF object file.

        Raises:
            DamagedObject: it is no ELF file, or its tables lie outside it.
        """
        self._data = data
        # Bytes 4 and 5 are EI_CLASS and EI_DATA.
        self._is_64_bit = data[4:5] == b"\2"
        self._byte_order = ">" if data[5:6] == b"\2" else "<"
        self._header_struct = struct.Struct(
            self._byte_order + ("IIQQQQIIQQ" if self._is_64_bit else "10I")
        )
        try:
            self.sections, self._headers_offset, self._section_names = self._read_sections()
            tables = (n for n, section in enumerate(self.sections) if section.kind == _SYMTAB)
            self._symtab_index = next(tables, 0)
            self.symbols = list(self._read_symbols())
        except (struct.error, IndexError, ValueError):
            raise DamagedObject(
                "a compiled object is not a valid ELF file: its symbols cannot be read"
            ) from None
        # The relocation tables, by the number of the section that they apply to.
        self._relocations = {s.info: s for s in self.sections if s.kind in (_REL, _RELA)}

    def _read_sections(self) -> tuple[list[SectionHeader], int, bytes]:
        """Return the section headers, their offset in the file, and the table of their names."""
        # These are the ELF header's e_shoff, e_shnum and e_shstrndx.
        layout = self._byte_order + ("40xQ12xHH" if self._is_64_bit else "32xI12xHH")
        first, count, names = struct.unpack_from(layout, self._data)
        # Section 0 holds the count and the index of the names if they do not fit 16 bits.
        zero = SectionHeader(*self._header_struct.unpack_from(self._data, first))
        table = self._data[first : first + (count or zero.size) * self._header_struct.size]
        sections = [SectionHeader(*fields) for fields in self._header_struct.iter_unpack(table)]
        return sections, first, self._content(sections[zero.link if names == _XINDEX else names])

    def _read_symbols(self) -> Iterator[Symbol]:
        """Yield the entries of the symbol table in order; none if the object has no such table."""
        table = self.sections[self._symtab_index]
        names = self._content(self.sections[table.link])
        # This table holds the symbols' section numbers that do not fit 16 bits.
        extended_indices = b"".join(
            self._content(s) for s in self.sections if s.kind == _SYMTAB_SHNDX
        )
        # These are st_name, st_info, st_shndx and st_size; st_other and st_value are skipped.
        layout = self._byte_order + ("IBxH8xQ" if self._is_64_bit else "I4xIBxH")
        entries = struct.iter_unpack(layout, self._content(table) if self._symtab_index else b"")
        for number, (name, *rest) in enumerate(entries):
            # In ELF32 the size comes before these two fields, and in ELF64 after them.
            info, section, size = rest if self._is_64_bit else (*rest[1:], rest[0])
            if section == _XINDEX:
                (section,) = struct.unpack_from(
                    f"{self._byte_order}I", extended_indices, 4 * number
                )
            elif section >= _RESERVED:
                section = COMMON if section == _SHN_COMMON else _ABSOLUTE
            if section >= len(self.sections):
                raise IndexError(section)
            # The low four bits of st_info are the type. The high four are the binding, 0 for local.
            variable = info & 0xF in (_STT_OBJECT, _STT_TLS)
            yield Symbol(_string_table_entry(names, name), info >> 4 != 0, variable, section, size)

    def _content(self, section: SectionHeader) -> bytes:
        return self._data[section.offset : section.offset + section.size]

    def name_of(self, section: int) -> str:
        """Return the name of the section with this number."""
        return _string_table_entry(self._section_names, self.sections[section].name)

    def is_init_section(self, section: int) -> bool:
        """Return whether a section lists constructors or destructors, which nothing refers to."""
        has_startup_type = self.sections[section].kind in _STARTUP_TYPES
        return has_startup_type or self.name_of(section).startswith((".ctors", ".dtors"))

    def is_writable_section(self, section: int) -> bool:
        """Return whether a section has bytes that the program may write."""
        header = self.sections[section]
        if header.flags & _WRITE_ALLOC != _WRITE_ALLOC or not header.size:
            return False
        return not (
            self.is_init_section(section) or self.name_of(section).startswith(_RELOCATED_SECTIONS)
        )

    def referenced_symbols(self, section: int) -> list[Symbol]:
        """Return the symbols that a section refers to."""
        relocations = self._relocations.get(section)
        if relocations is None:
            return []
        word = "Q" if self._is_64_bit else "I"
        layout = struct.Struct(self._byte_order + word * (3 if relocations.kind == _RELA else 2))
        table = self._content(relocations)
        entries = layout.iter_unpack(table[: len(table) - len(table) % layout.size])
        # The upper bits of a relocation's r_info are the number of its symbol.
        numbers = {entry[1] >> (32 if self._is_64_bit else 8) for entry in entries}
        return [self.symbols[number] for number in sorted(numbers) if number < len(self.symbols)]

    def _group_symbol_indices(self) -> set[int]:
        """Return the indices of the ELF symbols that name section groups (COMDAT).

        Of several groups with the same name, a linker keeps only the first.
        """
        return {section.info for section in self.sections if section.kind == _GROUP}

    def exported_symbols(self) -> set[str]:
        """Return the symbols that this ELF object defines and that others can use or override."""
        groups = self._group_symbol_indices()
        return {
            symbol.name
            for number, symbol in enumerate(self.symbols)
            if symbol.name and symbol.section != UNDEFINED and (symbol.external or number in groups)
        }

    def rename_symbols(self, names: Mapping[str, str]) -> bytes:
        """Return this ELF object's bytes with external and group symbols renamed by `names`."""
        groups = self._group_symbol_indices()
        table = self.sections[self._symtab_index]
        changed = [
            (number, names[symbol.name])
            for number, symbol in enumerate(self.symbols)
            if symbol.name in names and (symbol.external or number in groups)
        ]
        if not changed:
            return self._data
        # A longer string table goes to the file's end, so that nothing else has to move.
        old = self.sections[table.link]
        data = bytearray(self._data)
        strings = bytearray(self._content(old))
        for number, name in changed:
            # A symbol has 24 or 16 bytes, and begins with the offset of its name.
            entry_offset = table.offset + number * (24 if self._is_64_bit else 16)
            struct.pack_into(f"{self._byte_order}I", data, entry_offset, len(strings))
            strings += name.encode(errors="surrogateescape") + b"\0"
        new = old._replace(offset=len(data), size=len(strings))
        self._header_struct.pack_into(
            data, self._headers_offset + table.link * self._header_struct.size, *new
        )
        return bytes(data + strings)

    def find_section(self, name: str) -> int | None:
        """Return the number of the first section called `name`, or None."""
        return next((n for n in range(len(self.sections)) if self.name_of(n) == name), None)

    def section_content(self, section: int) -> bytes:
        """Return the bytes of the section with this number."""
        return self._content(self.sections[section])

    def replace_section(self, section: int, content: bytes) -> bytes:
        """Return this object's bytes with new `content` for a section that needs no alignment."""
        new = self.sections[section]._replace(offset=len(self._data), size=len(content))
        return self._with_header(section, new) + content

    def disable_section(self, section: int) -> bytes:
        """Return this object's bytes with an inactive header (SHT_NULL) in place of a section's."""
        return self._with_header(section, SectionHeader(*(0 for _ in SectionHeader._fields)))

    def _with_header(self, section: int, header: SectionHeader) -> bytes:
        data = bytearray(self._data)
        self._header_struct.pack_into(
            data, self._headers_offset + section * self._header_struct.size, *header
        )
        return bytes(data)


def undefined_symbols(files: Iterable[bytes]) -> set[str]:
    """Return the symbols that the objects and static libraries `files` use, and none defines.

    Raises:
        DamagedObject: one is no valid ELF file.
    """
    used = set[str]()
    defined = set[str]()
    for file in files:
        for member in [file] if file.startswith(MAGIC) else iter_archive_members(file):
            for symbol in ElfObject(member).symbols:
                if symbol.external:
                    (used if symbol.section == UNDEFINED else defined).add(symbol.name)
    return used - defined


def _string_table_entry(table: bytes, offset: int) -> str:
    end = table.find(b"\0", offset)
    return table[offset : max(offset, end)].decode(errors="surrogateescape")
