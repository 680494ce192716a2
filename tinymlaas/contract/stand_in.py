"""Says that a module is source, and was checked on another core than its board's."""

OTHER_CORE = "RV32 in place of Xtensa"
"""The `machine` of such a module."""
AS_SOURCE = (
    "the module is C source for Espressif's tools (--export esp-idf or arduino); it was checked on "
    "an RV32 core, so sizes and instructions are estimates, and there is no time"
)
