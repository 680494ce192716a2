"""Defines what a job minimises."""

from enum import StrEnum


class Objective(StrEnum):
    """What to minimise: cycles per inference, flash or RAM."""

    LATENCY = "latency"
    FLASH = "flash"
    RAM = "ram"
