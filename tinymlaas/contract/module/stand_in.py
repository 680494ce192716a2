"""Names and notes for ESP32 (Xtensa) modules, which are delivered as C source.

Espressif's own toolchain builds such a module later. To verify it, we run it on a simulated Xtensa
core if the Xtensa tools are installed, and otherwise on an RV32 core that stands in for it.
"""

OTHER_CORE = "RV32 in place of Xtensa"
"""The `machine` in the report of a module that was verified on the RV32 stand-in."""
AS_SOURCE = (
    "the module is C source for Espressif's tools (--export esp-idf or --export arduino). It was "
    "checked on an RV32 core, so sizes and instructions are estimates, and there is no time"
)
"""The note for the user of a module that was verified on the RV32 stand-in."""
WITHOUT_VECTOR_KERNELS = (
    "It has no kernels for the ESP32-S3's vector unit, which make our int8 convolutional "
    "benchmarks at least 3.5 times as fast (modelled)"
)
"""What an ESP32-S3 loses without the Xtensa tools; see docs/concepts/figures.md, under ESP32."""
WITHOUT_MAC16_KERNELS = "It has no kernels for the ESP32's MAC16 unit, which speed up int8 layers"
"""What the first ESP32 loses without them."""
REJECTED_BY_CLANG = (
    "clang's experimental back end for Xtensa could not compile this module, which says nothing "
    f"of Espressif's gcc; {AS_SOURCE}"
)
"""The note instead of `AS_SOURCE` where the Xtensa tools are installed."""
XTENSA_MACHINE = "xtensa-sim"
"""The `machine` in the report of a module that was verified on a simulated Xtensa core."""
ON_XTENSA = (
    "the module is C source for Espressif's tools (--export esp-idf or --export arduino). It was "
    "compiled by clang and run on a simulated Xtensa core with the ESP32's instructions, not by "
    "Espressif's gcc or on a chip. So sizes and time are estimates"
)
"""The note for the user of a module that was verified on a simulated Xtensa core."""
ESP_NN_MACRO = "TK_ESP_NN"
"""The C macro that makes a module compiled with ``library=esp-nn`` call ESP-NN's kernels."""
VECTOR_UNIT_MACRO = "TK_PIE_ASSEMBLY"
"""The C macro that only modules with kernels for the vector unit of an ESP32-S3 or P4 have."""
