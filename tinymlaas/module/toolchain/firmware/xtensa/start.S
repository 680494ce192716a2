/* Start-up of an Xtensa core with the call0 ABI: processor state, FPU and stack, then start_c. */
  .section .vectors, "ax", @progbits
  .align 4
  .globl reset_handler
  .type reset_handler, @function
reset_handler:
  j 1f
  .align 4
.Lstack:
  .long tinymlaas_stack_top
1:
  movi a2, 0
  wsr a2, ps /* leave exception mode, in which loop instructions do not repeat */
  movi a2, 1
  .byte 0x20, 0xe0, 0x13 /* wsr a2, cpenable: the LX106's assembler knows no coprocessors */
  rsync
  l32r a1, .Lstack
  call0 start_c
0:
  j 0b
