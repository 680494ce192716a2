"""Generates linker scripts from a memory map, for cores without one: Cortex-M, RV32, MSP430."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.compiler_names import EXTERNAL_FLASH, FAST_SECTION, WITH_CODE_SECTION
from tinymlaas.contract.device import MemoryRegion
from tinymlaas.module.toolchain.elf_image import Section
from tinymlaas.targets.machines import Machine

_RELAXED = 1 << 28  # bytes: more than any module, less than the distance between memory areas
_ADDRESS_SPACE = 1 << 32


@dataclass(frozen=True)
class Placement:
    """Assigns the sections of a firmware to a board's memory regions.

    `code` also holds constants and the initial values of .data. `data` holds .data, .bss and the
    stack. `weights` and `arena` are the module's. `fast` is for the buffer of a module that uses a
    second, faster RAM.
    """

    code: MemoryRegion
    weights: MemoryRegion
    data: MemoryRegion
    arena: MemoryRegion
    fast: MemoryRegion | None = None

    @classmethod
    def for_machine(cls, machine: Machine) -> Placement:
        """Return the placement of an image for a simulated machine."""
        return cls(machine.flash, machine.weights or machine.flash, machine.ram, machine.ram)

    def regions(self) -> tuple[MemoryRegion, ...]:
        """Return the distinct memory regions that this firmware layout uses."""
        used = (self.code, self.weights, self.data, self.arena, self.fast)
        return tuple(dict.fromkeys(region for region in used if region is not None))

    def region_of(self, section: Section) -> str:
        """Return the name of the region that contains a section of the linked image."""
        if section.name == ".weights":
            return self.weights.name
        if section.name == ".arena":
            return self.arena.name
        if section.name == ".fast" and self.fast is not None:
            return self.fast.name
        return self.data.name if section.writable else self.code.name


# Each section ends aligned for the next one, so that their sizes add up.
_SCRIPT = """\
ENTRY(reset_handler)
MEMORY
{{
{memory}
}}
SECTIONS
{{
  /DISCARD/ : {{ *(.note .note.* .eh_frame .eh_frame.* .comment) }}
  .text : ALIGN(8)
  {{
    KEEP(*(.vectors))
    *(.literal .literal.* .text .text.*)
    KEEP(*(.init)) KEEP(*(.fini)){with_code}
    . = ALIGN(8);
  }} > {code}
  .weights : ALIGN(8)
  {{
    *lib{name}.a:*(.rodata .rodata.* .srodata .srodata.*)
    INPUT_SECTION_FLAGS (SHF_ALLOC & !SHF_WRITE & !SHF_EXECINSTR & !SHF_LINK_ORDER)
      *lib{name}.a:*(*)
    . = ALIGN(8);
  }} > {weights}
  .rodata : ALIGN(8)
  {{
    *(.rodata .rodata.* .srodata .srodata.* .data.rel.ro .data.rel.ro.*)
    . = ALIGN(4);
    tinymlaas_init_start = .;
    KEEP(*(SORT_BY_INIT_PRIORITY(.init_array.*) .init_array))
    tinymlaas_init_end = .;
    . = ALIGN(8);
  }} > {code}
  .ARM.exidx : {{ *(.ARM.extab* .ARM.exidx*) }} > {code}
  .arena (NOLOAD) :
  {{
    *(.bss.tinymlaas_arena)
    . = ALIGN(8);
  }} > {arena}
{fast}  .data : ALIGN(8)
  {{
    tinymlaas_data_start = .;
    tinymlaas_tls_start = .;
    *(.tdata .tdata.*)
    *(.data .data.*)
    . = ALIGN(8);
    __global_pointer$ = . + 0x800;
    *(.sdata .sdata.*)
    . = ALIGN(8);
    tinymlaas_data_end = .;
  }} > {data} AT > {code}
  tinymlaas_data_load = LOADADDR(.data);
  .bss (NOLOAD) : ALIGN(8)
  {{
    tinymlaas_bss_start = .;
    *(.sbss .sbss.*)
    *(.bss .bss.* COMMON)
    . = ALIGN(8);
    tinymlaas_bss_end = .;
  }} > {data}
  tinymlaas_stack_top = (ORIGIN({data}) + LENGTH({data})) & ~15;
  tinymlaas_stack_limit = {limit};
}}
"""
_FAST = """\
  .fast (NOLOAD) :
  {{
    *({section})
    . = ALIGN(8);
  }} > {region}
"""


def render(
    placement: Placement, name: str, *, relaxed: bool = False, stack_bytes: int | None = None
) -> str:
    """Return a linker script for the module `name`.

    `relaxed` makes every region large enough for anything: after an overflow, another link then
    gives the sizes. The stack grows down from the end of the data region, to .bss or at most
    `stack_bytes`.
    """
    limit = "tinymlaas_bss_end"
    if stack_bytes is not None:
        limit = f"MAX(tinymlaas_bss_end, tinymlaas_stack_top - {stack_bytes})"
    fast = ""
    if placement.fast is not None:
        fast = _FAST.format(section=FAST_SECTION, region=placement.fast.name)
    return _SCRIPT.format(
        fast=fast,
        with_code=f" *({WITH_CODE_SECTION})" if placement.weights.name == EXTERNAL_FLASH else "",
        memory="\n".join(_format_memory_region(region, relaxed) for region in placement.regions()),
        name=name,
        code=placement.code.name,
        weights=placement.weights.name,
        arena=placement.arena.name,
        data=placement.data.name,
        limit=limit,
    )


def _format_memory_region(region: MemoryRegion, relaxed: bool) -> str:
    length = region.length
    if relaxed:
        length = max(length, min(_RELAXED, _ADDRESS_SPACE - region.origin))
    return f"  {region.name} : ORIGIN = {region.origin:#x}, LENGTH = {length}"
