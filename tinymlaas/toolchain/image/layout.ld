/* An image of a module, linked at BASE: constants, then code. What could be written must be empty. */
SECTIONS
{
  . = BASE;
  .image : {
    *(.rodata .rodata.* .srodata .srodata.* .weights .weights.*)
    . = ALIGN(16);
    *(.text .text.*)
    . = ALIGN(16);
  }
  .writable : {
    *(.data .data.* .sdata .sdata.* .bss .bss.* .sbss .sbss.* COMMON)
    *(.got .got.* .plt .plt.* .iplt .igot.* .rel.* .rela.* .init_array*)
  }
  /DISCARD/ : { *(.comment .note* .ARM.* .riscv.* .eh_frame* .gnu.* .dyn* .hash .interp) }
}
