"""Runs a module with the test harness in QEMU, Unicorn, simavr, mspdebug or a native process."""
