/* Places code and constants in flash, and variables in RAM. A board's script includes this file. */
ENTRY(reset)

SECTIONS
{
  .text : { KEEP(*(.vectors)) *(.text* .rodata*) } > flash
  .ARM.exidx : { *(.ARM.exidx*) } > flash
  .data : { data_start = .; *(.data*) data_end = .; } > ram AT > flash
  .bss : { bss_start = .; *(.bss* COMMON) bss_end = .; } > ram

  data_in_flash = LOADADDR(.data);
  _etext = data_in_flash + SIZEOF(.data); /* tells the update agent where the firmware ends */
  end = ALIGN(bss_end, 8); /* printf() takes its buffer from a heap that starts here */
  stack_top = ORIGIN(ram) + LENGTH(ram);
}
