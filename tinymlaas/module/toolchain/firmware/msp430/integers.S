/* Helpers of the MSP430 EABI (TI SLAA534, section 6) that C cannot express. Arguments and results
 * are in r12 to r15; r4 to r10 are preserved. No hardware multiplier is used. */
.macro function name
  .section .text.\name, "ax", @progbits
  .globl \name
  .type \name, @function
\name:
.endm

function __mspabi_slll
  and #31, r14
  jz 2f
1:rla r12
  rlc r13
  dec r14
  jnz 1b
2:ret

function __mspabi_sral
  and #31, r14
  jz 2f
1:rra r13
  rrc r12
  dec r14
  jnz 1b
2:ret

function __mspabi_srll
  and #31, r14
  jz 2f
1:clrc
  rrc r13
  rrc r12
  dec r14
  jnz 1b
2:ret

/* Its first factor comes in r8 to r11. C expects one on the stack. */
function __mspabi_mpyll
  push r11
  push r10
  push r9
  push r8
  call #tinymlaas_multiply64
  add #8, sp
  ret
