/* Division and square root on the FPU, as an ESP32 has them. The LX106's libraries use integers.
 *
 * The chip runs a fixed sequence of Newton's steps, which has one MKDADJ.S or MKSADJ.S. QEMU skips
 * the steps and computes the whole result in that instruction (target/xtensa/fpu_helper.c). So
 * these functions work only in QEMU, and the timing model prices the instruction as the sequence. */
#define UNARY(opcode, to, from) .byte opcode << 4, to << 4 | from, 0xfa /* unknown to the assembler */
#define RFR(a, f) UNARY(4, a, f)
#define WFR(f, a) UNARY(5, f, a)
#define MKSADJ(root, square) UNARY(12, root, square)
#define MKDADJ(divisor, dividend) UNARY(13, divisor, dividend)

  .macro function name
  .section .text.\name, "ax", @progbits
  .align 4
  .weak \name
  .type \name, @function
\name:
  .endm

  function __divsf3
  WFR(0, 2)
  WFR(1, 3)
  MKDADJ(1, 0)
  RFR(2, 1)
  ret

  function sqrtf
  WFR(0, 2)
  MKSADJ(1, 0)
  RFR(2, 1)
  ret
