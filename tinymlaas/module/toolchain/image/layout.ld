/* An image of a module, linked at BASE: constants, then code. What could be written must be empty. */
SECTIONS
{
  /DISCARD/ : { *(.comment .note* .ARM.* .riscv.* .eh_frame* .gnu.* .dyn* .hash .interp) }
  /DISCARD/ : { *(.rel*.dyn .rel*.plt) } /* empty, but LLD refuses to mix them with constants */
  . = BASE;
  .image : {
    *(.rodata .rodata.* .srodata .srodata.* .weights .weights.*)
    INPUT_SECTION_FLAGS (SHF_ALLOC & !SHF_WRITE & !SHF_EXECINSTR) *(*)
    . = ALIGN(16);
    *(.text .text.*)
    . = ALIGN(16);
  }
  .writable : {
    *(.data .data.* .sdata .sdata.* .bss .bss.* .sbss .sbss.* COMMON)
    *(.got .got.* .plt .plt.* .iplt .igot.* .rel.* .rela.* .init_array*)
  }
}
