/* The part of string.h that modules use. No C library for MSP430 is packaged. */
#ifndef TINYMLAAS_STRING_H
#define TINYMLAAS_STRING_H
#include <stddef.h>
void *memcpy(void *to, const void *from, size_t size);
void *memmove(void *to, const void *from, size_t size);
void *memset(void *to, int value, size_t size);
#endif
