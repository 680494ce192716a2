/* An image for AVR, linked at BASE. Ordinary constants would have to be copied to RAM, so there may be none. */
SECTIONS
{
  . = BASE;
  .image : {
    *(.progmem*)
    . = ALIGN(16);
    *(.trampolines*) *(.jumptables*) *(.text .text.*)
    . = ALIGN(16);
  }
  .writable 0x800200 : { *(.rodata .rodata.* .data .data.* .bss .bss.* COMMON) }
  /DISCARD/ : { *(.comment .note* .init*) }
}
