/* The image as a section of a library that calls it. */
    .section .text.tinymlaas_image, "ax"
    .balign 16
    .global tinymlaas_image
tinymlaas_image:
    .incbin "src/image.bin"
