/* Makes QEMU's core de233_fpu run an ESP32's code, and counts its instructions.
 *
 * That core lacks MULUH and MULSH, so the handler of illegal instructions computes them, and has
 * pie_model.c run the S3's vector instructions. ICOUNT does not count in exception mode, and the
 * handler adds what it ran: the count is that of an ESP32. */
#define RSR(reg, number) .byte reg << 4, number, 0x03 /* the LX106's assembler knows no loops */
#define WSR(reg, number) .byte reg << 4, number, 0x13
  .section .bss.tinymlaas_registers, "aw", @nobits
  .align 16
  .space 1024 /* the stack of pie_model.c */
  .globl tinymlaas_vector_frame
tinymlaas_vector_frame:
registers: /* its struct frame, SAR, and how many instructions ../cycles/vector_unit.h has run */
  .space 88

  .section .text.tinymlaas_traps, "ax", @progbits
  .begin no-transform
  .align 1024
  .globl tinymlaas_traps /* a trace leaves these instructions out */
  .type tinymlaas_traps, @function
tinymlaas_traps:
vectors:
.Lvectors:
  .long vectors
.Lregisters:
  .long registers
.Lstack:
  .long tinymlaas_stack_top
.Lon_trap:
  .long on_trap
.Lrun_pie:
  .long tinymlaas_run_pie

  .org 0x280 /* the debug exception: ICOUNT is about to wrap */
  movi a2, -1
  j fault

  .org 0x300 /* all other exceptions of kernel mode */
  wsr a0, excsave1
  l32r a0, .Lregisters
  .irp n, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15
  s32i a\n, a0, 4 * \n
  .endr
  rsr a2, excsave1
  s32i a2, a0, 0
  rsr a2, exccause
  bnez a2, fault
  j multiply

  .org 0x3c0 /* an exception in the handler */
  rsr a2, exccause
fault:
  rsr a3, epc1
  rsr a4, excvaddr
  l32r a1, .Lstack
  l32r a0, .Lon_trap
  callx0 a0

/* The bytes of both instructions are t:0, r:s, and 0xa2 (unsigned) or 0xb2 (signed). */
multiply:
  rsr a3, epc1
  l8ui a4, a3, 0
  l8ui a5, a3, 1
  l8ui a6, a3, 2
  extui a7, a4, 0, 4
  bnez a7, vector
  movi a7, 0x10
  or a7, a6, a7
  addi a7, a7, -0x80
  addi a7, a7, -0x32
  bnez a7, fault
  addi a3, a3, 3
  wsr a3, epc1
  srli a4, a4, 4
  addx4 a4, a4, a0
  l32i a2, a4, 0
  extui a4, a5, 0, 4
  addx4 a4, a4, a0
  l32i a3, a4, 0
  /* The high word of a2 * a3, from their halves. */
  extui a7, a2, 0, 16
  extui a8, a2, 16, 16
  extui a9, a3, 0, 16
  extui a10, a3, 16, 16
  mull a4, a7, a9
  extui a4, a4, 16, 16
  mull a9, a8, a9
  add a9, a9, a4
  extui a4, a9, 0, 16
  extui a9, a9, 16, 16
  mull a7, a7, a10
  add a7, a7, a4
  extui a7, a7, 16, 16
  mull a4, a8, a10
  add a4, a4, a9
  add a4, a4, a7
  bbci a6, 4, 1f
  bgez a2, 0f
  sub a4, a4, a3
0:
  bgez a3, 1f
  sub a4, a4, a2
1:
  srli a5, a5, 4
  addx4 a5, a5, a0
  s32i a4, a5, 0
  movi a2, 1
count:
  rsr a3, icount
  add a2, a2, a3
  bgeu a2, a3, 2f
  movi a2, -1
2:
  wsr a2, icount
  .irp n, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 0
  l32i a\n, a0, 4 * \n
  .endr
  rfe

vector:
  s32i a3, a0, 64
  RSR(2, 0) /* LBEG */
  s32i a2, a0, 68
  RSR(2, 1) /* LEND */
  s32i a2, a0, 72
  RSR(2, 2) /* LCOUNT */
  s32i a2, a0, 76
  rsr a2, sar
  s32i a2, a0, 80
  or a1, a0, a0
  .globl tinymlaas_run_on_host
tinymlaas_run_on_host:
  l32i a2, a0, 84
  bnez a2, 3f
  or a2, a0, a0
  l32r a0, .Lrun_pie
  callx0 a0
  beqz a2, fault /* 0 is also the cause: an illegal instruction */
3:
  or a0, a1, a1
  l32i a3, a0, 64
  wsr a3, epc1
  l32i a3, a0, 76
  WSR(3, 2)
  l32i a3, a0, 80
  wsr a3, sar
  j count
  .size tinymlaas_traps, . - tinymlaas_traps

  .align 4
  .globl ticks_start
ticks_start:
  /* A plugin finds only memory in which code runs. So run a RET in RAM, and then erase it: QEMU is
   * slow to write to a page that has code. */
  l32r a3, .Lregisters
  movi a2, 0x80
  s32i a2, a3, 0
  isync
  or a4, a0, a0
  callx0 a3
  or a0, a4, a4
  movi a2, 0
  s32i a2, a3, 0
  l32r a2, .Lvectors
  wsr a2, vecbase
  movi a2, 1
  wsr a2, icountlevel
  isync
  ret

/* Returns the instructions since the last call. */
  .align 4
  .globl tinymlaas_instructions
tinymlaas_instructions:
  movi a3, 0
  rsr a2, icount
  wsr a3, icount
  isync
  ret

  .align 4
  .globl tinymlaas_simcall
tinymlaas_simcall:
  simcall
  ret
  .end no-transform
