"""The cycle model: traces an inference in QEMU and adds up the cycles of its instructions."""
