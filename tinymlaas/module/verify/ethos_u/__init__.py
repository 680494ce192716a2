"""Executes command streams of Arm's Ethos-U55, U65 and U85, to the bit but without their timing.

Registers and layouts are as in Vela's sources (``ethosu/regor/architecture``), the payload around a
stream as in Arm's core driver (``ethosu_driver.c``).

``op.bits(register, first, count)`` reads a field of a register.
"""
