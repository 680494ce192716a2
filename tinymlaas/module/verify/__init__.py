"""Verifies compiled modules in simulators and on boards against reference runtimes."""
