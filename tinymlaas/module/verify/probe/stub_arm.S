/* The routines that run in the borrowed RAM of a Cortex-M. scripts/probe_stubs.py assembles them
 * into stub_code.py. They run at any multiple of 1024, and only `measure` uses the stack.
 * Each takes its arguments from `box`, leaves its results there, and ends at `done`.
 * All is ARMv6-M, except the routines for registers that only later cores have. */
    .syntax unified
    .thumb
    .arch armv6s-m

/* The box, in bytes; `Box` in core.py is the same. */
#define ARG0 0
#define ARG1 4
#define ARG2 8
#define ARG3 12
#define RESULT0 16
#define RESULT1 20
#define BEFORE 24
#define AFTER 32
#define FAULT 40
#define FAULT_ADDRESS 44
#define ROUTINE(name) .global name; name:

/* The beginning of a vector table. The computer points NMI and HardFault at `trap`. */
ROUTINE(vectors)
    .word 0, 0, 0, 0

ROUTINE(done)
    b done
    nop

/* Notes the exception and where it happened, and returns from it to `done`. */
ROUTINE(trap)
    mov r0, lr
    lsls r0, r0, #29            /* bit 2 of EXC_RETURN says which stack has the frame */
    mrs r1, msp
    bpl 1f
    mrs r1, psp
1:  adr r2, box
    mrs r0, ipsr
    str r0, [r2, #FAULT]
    ldr r0, [r1, #24]
    str r0, [r2, #FAULT_ADDRESS]
    adr r0, resumed
    str r0, [r1, #24]
    ldr r0, [r1, #28]           /* of xPSR, keep SFPA, the frame's padding and the exception number */
    ldr r2, kept_bits
    ands r0, r2
    movs r2, #1
    lsls r2, r2, #24            /* the Thumb bit */
    orrs r0, r2
    str r0, [r1, #28]
    bx lr
    .balign 4
kept_bits:
    .word 0x001003FF
resumed:
    b done

/* Calls the function ARG0 between two reads of the counter at the address ARG2; RESULT0 gets r0.
 * If ARG3 is not 0 the counter is SysTick: it is restarted, and RESULT1 gets its COUNTFLAG.
 * It changes no register but lr, so it can also stand in for a layer that is being called. */
ROUTINE(measure)
    push {r0-r2}
    adr r0, box
    ldr r1, [r0, #ARG0]
    mov lr, r1
    ldr r1, [r0, #ARG2]
    ldr r2, [r0, #ARG3]
    cmp r2, #0
    beq 1f
    str r2, [r1]
1:  ldr r2, [r1]
    str r2, [r0, #BEFORE]
    pop {r0-r2}
    blx lr
    push {r1-r3}
    adr r3, box
    ldr r1, [r3, #ARG2]
    ldr r2, [r1]
    str r2, [r3, #AFTER]
    str r0, [r3, #RESULT0]
    ldr r2, [r3, #ARG3]
    cmp r2, #0
    beq 2f
    subs r1, #8                 /* from SYST_CVR to SYST_CSR */
    ldr r2, [r1]
    lsrs r2, r2, #16
    str r2, [r3, #RESULT1]
2:  pop {r1-r3}
    b done

/* Two functions to measure: one that takes some time, and one that takes none. */
ROUTINE(idle)
    movs r0, #255
1:  subs r0, #1
    bne 1b
ROUTINE(nothing)
    movs r0, #0
    bx lr

/* Waits for ARG0 cycles of the counter at ARG2, which is SysTick if ARG3 is not 0.
 * RESULT0 gets the cycles that have passed. */
ROUTINE(wait)
    adr r4, box
    ldr r3, [r4, #ARG0]
    ldr r5, [r4, #ARG2]
    ldr r7, [r4, #ARG3]
    movs r0, #0
    ldr r6, [r5]
1:  movs r1, #255               /* a simulator is slow to read a counter */
2:  subs r1, #1
    bne 2b
    ldr r1, [r5]
    subs r2, r1, r6
    mov r6, r1
    cmp r7, #0
    beq 3f
    negs r2, r2                 /* SysTick counts down, in 24 bits */
    lsls r2, r2, #8
    lsrs r2, r2, #8
3:  adds r0, r2
    cmp r0, r3
    blo 1b
    str r0, [r4, #RESULT0]
    b done

/* Writes ARG1 to the address ARG0. Simulators ignore a debugger's writes to system registers. */
ROUTINE(store)
    adr r4, box
    ldm r4!, {r0, r1}
    str r1, [r0]
    dsb
    isb
    b done

/* Writes the address of each cache line from ARG0 to ARG1 to the register at ARG2. */
ROUTINE(each_line)
    adr r4, box
    ldm r4!, {r0, r1, r2}
1:  str r0, [r2]
    adds r0, #32
    cmp r0, r1
    blo 1b
    dsb
    isb
    b done

    .arch armv8.1-m.main
    .arch_extension mve

/* Sets the two stack limits to ARG0 and ARG1; RESULT0 and RESULT1 get the former ones. */
ROUTINE(swap_stack_limits)
    adr.n r4, box
    mrs r0, msplim
    mrs r1, psplim
    str r0, [r4, #RESULT0]
    str r1, [r4, #RESULT1]
    ldm r4!, {r0, r1}
    msr msplim, r0
    msr psplim, r1
    b.n done

/* Sets Helium's predicate register to ARG0; RESULT0 gets the former value. */
ROUTINE(swap_predicates)
    adr.n r4, box
    vmrs r0, vpr
    str r0, [r4, #RESULT0]
    ldr r0, [r4, #ARG0]
    vmsr vpr, r0
    b.n done

ROUTINE(save_fpu)
    adr.n r4, fpu
    vstm r4!, {s0-s31}
    vmrs r0, fpscr
    str r0, [r4]
    b.n done

ROUTINE(load_fpu)
    adr.n r4, fpu
    vldm r4!, {s0-s31}
    ldr r0, [r4]
    vmsr fpscr, r0
    b.n done

    .balign 16
ROUTINE(box)
    .space 48
ROUTINE(fpu)
    .space 132
