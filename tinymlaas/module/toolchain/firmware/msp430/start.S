/* Start-up of an MSP430: stack, .data and .bss, main. */
  .section .vectors, "ax", @progbits
  .globl reset_handler
  .type reset_handler, @function
reset_handler:
  mov #tinymlaas_stack_top, sp
  mov #tinymlaas_data_start, r12
  mov #tinymlaas_data_load, r13
  mov #tinymlaas_data_end, r14
  sub r12, r14
  call #memcpy
  mov #tinymlaas_bss_start, r12
  clr r13
  mov #tinymlaas_bss_end, r14
  sub r12, r14
  call #memset
  call #main
1:jmp 1b
