/* The routines that run in the borrowed RAM of an RV32; see stub_arm.S. */
    .option norvc
    .option norelax

#define ARG0 0
#define ARG2 8
#define RESULT0 16
#define BEFORE 24
#define AFTER 32
#define FAULT 40
#define FAULT_ADDRESS 44
#define ROUTINE(name) .global name; name:

/* Stores all 64 bits of mcycle at `offset` in the box unless ARG2 is 0, and a0 as RESULT0.
 * It changes only ra, which gets ARG0. */
.macro stamp offset
    addi sp, sp, -16
    sw t0, 0(sp)
    sw t1, 4(sp)
    lla ra, .Lbox
    sw a0, RESULT0(ra)
    lw t0, ARG2(ra)
    beqz t0, 2f
1:  csrr t0, mcycleh
    csrr t1, mcycle
    sw t1, \offset(ra)
    csrr t1, mcycleh
    bne t0, t1, 1b
    sw t0, \offset + 4(ra)
2:  lw ra, ARG0(ra)
    lw t0, 0(sp)
    lw t1, 4(sp)
    addi sp, sp, 16
.endm

/* Notes the trap's cause plus 1, and where it happened. It comes first, as mtvec must be aligned. */
ROUTINE(trap)
    lla s0, .Lbox
    csrr t0, mcause
    addi t0, t0, 1
    sw t0, FAULT(s0)
    csrr t0, mepc
    sw t0, FAULT_ADDRESS(s0)
ROUTINE(done)
.Ldone:
    j .Ldone

/* Calls the function ARG0, between two reads of the counter if ARG2 is not 0. */
ROUTINE(measure)
    stamp BEFORE
    jalr ra
    stamp AFTER
    j .Ldone

/* Two functions to measure: one that takes some time, and one that takes none. */
ROUTINE(idle)
    li a0, 255
1:  addi a0, a0, -1
    bnez a0, 1b
ROUTINE(nothing)
    li a0, 0
    ret

/* Waits for ARG0 cycles; RESULT0 gets the cycles that have passed. */
ROUTINE(wait)
    lla s0, .Lbox
    lw t0, ARG0(s0)
    csrr t1, mcycle
1:  li t2, 255                  /* a simulator is slow to read a counter */
2:  addi t2, t2, -1
    bnez t2, 2b
    csrr t2, mcycle
    sub t2, t2, t1
    bltu t2, t0, 1b
    sw t2, RESULT0(s0)
    j .Ldone

/* Sets fcsr to ARG0; RESULT0 gets the former value. QEMU's server does not offer this register. */
ROUTINE(swap_fcsr)
    lla s0, .Lbox
    lw t0, ARG0(s0)
    csrrw t0, 3, t0
    sw t0, RESULT0(s0)
    j .Ldone

    .balign 16
ROUTINE(box)
.Lbox:
    .space 48
