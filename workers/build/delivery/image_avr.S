/* An AVR's image at its own address, and the jumps into it. The names in capitals are defined
   before this text. The linker puts the anchor at the first multiple of a large power of two; the
   rest is skipped. */
    .section .text.tinymlaas_anchor, "ax"
    .balign ALIGNED
anchor:
    .section .text.tinymlaas_image, "ax"
    .fill SKIPPED
    .incbin "src/image.bin"
    .balign 2
    .global SETUP, RUN
SETUP:
    jmp SETUP_ADDRESS
RUN:
    jmp RUN_ADDRESS
    jmp anchor /* so that the linker keeps it */
