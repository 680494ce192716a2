#!/bin/sh
# A step of the image's build: deletes large parts of the toolchains that no board profile can name.
set -eu
[ "$0" = /tmp/toolchains.sh ] || { echo "$0 deletes system files: only the Dockerfile runs it" >&2; exit 2; }

# C libraries for other Arm cores than ours, which are Cortex-M without pointer authentication and
# other than the M23. The tests of images check that every board still finds its library.
# The other libraries lose their debug information, which changes no code.
for libraries in /usr/lib/arm-none-eabi/newlib /usr/lib/gcc/arm-none-eabi/*; do
  rm -rf "${libraries:?}/arm"
  find "$libraries/thumb" -mindepth 1 -maxdepth 1 \( ! -name 'v*-m*' -o -name '*pacbti*' -o -name '*.base' \) -exec rm -rf {} +
  find "$libraries" -type f -name '*.a' -exec arm-none-eabi-strip --strip-debug -D {} +
done

# The same for RISC-V, where gcc takes rv32im for an rv32imc. We never ask for picolibc's variant `release`.
for libraries in /usr/lib/picolibc/riscv64-unknown-elf/lib /usr/lib/gcc/riscv64-unknown-elf/*; do
  rm -rf "${libraries:?}/release"
  find "$libraries" -mindepth 1 -maxdepth 1 -name 'rv*' ! -name rv32im ! -name rv32imac ! -name rv32imafc -exec rm -rf {} +
  find "$libraries" -type f -name '*.a' -exec riscv64-unknown-elf-strip --strip-debug -D {} +
done

# Simulators of other processors. A unit test compares this list with the simulators of all boards.
find /usr/bin -name 'qemu-*' ! -name qemu-system-arm ! -name qemu-system-riscv32 \
  ! -name qemu-aarch64 ! -name qemu-arm ! -name qemu-riscv64 ! -name qemu-x86_64 -delete
# gcc's link-time optimiser and static sanitizers. No compiler of ours builds with them, and a
# plugin that delivers objects for link-time optimisation is told to use -fno-lto.
find /usr/bin /usr/lib/gcc /usr/lib/gcc-cross \( -name '*lto-dump*' -o -name lto1 -o -name 'lib*san.a' \) -delete
