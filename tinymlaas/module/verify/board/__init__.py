"""Runs modules on real boards: exports the harness for a firmware, and talks to it over a UART."""
