"""The scheduler's I/O: the main loop, which feeds the core and carries out its effects."""
