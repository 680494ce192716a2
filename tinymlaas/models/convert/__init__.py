"""Writes a float model in the other format, for compilers that read only that one."""
