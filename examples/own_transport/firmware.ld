/* The firmware lies below the slots, which begin at 0x200000. */
MEMORY
{
  flash : ORIGIN = 0, LENGTH = 2M
  ram : ORIGIN = 0x20000000, LENGTH = 1M
}

SECTIONS
{
  .text : { KEEP(*(.vectors)) *(.text* .rodata*) } > flash
  .data : { data_begin = .; *(.data*) data_end = .; } > ram AT > flash
  .bss : { *(.bss*) zeros_end = .; } > ram
  data_load = LOADADDR(.data);
}
