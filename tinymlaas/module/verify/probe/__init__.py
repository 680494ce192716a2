"""Runs a module's image on a board through a debug probe, beside the board's own firmware.

To *borrow* a core is to halt the firmware, save the registers and a region of RAM, run our code in
that region, and then restore everything so that the firmware continues. The *stub* is a small
program (`stub_arm.S`, `stub_riscv.S`) that is written to that region. It calls functions, reads the
cycle counter and catches faults. Its arguments and results are in a buffer, the *box*.
"""
