/* The functions of string.h that modules and compilers call, for a toolchain without a C library.
 * Like a C library's they move whole words where they can, but they never access an unaligned one. */
#include <stddef.h>
#include <stdint.h>

typedef uint32_t __attribute__((may_alias)) word;

void *memcpy(void *to, const void *from, size_t bytes) {
  unsigned char *target = to;
  const unsigned char *source = from;
  if ((((uintptr_t)target | (uintptr_t)source) & 3u) == 0) {
    for (; bytes >= 16; bytes -= 16, target += 16, source += 16) {
      ((word *)target)[0] = ((const word *)source)[0];
      ((word *)target)[1] = ((const word *)source)[1];
      ((word *)target)[2] = ((const word *)source)[2];
      ((word *)target)[3] = ((const word *)source)[3];
    }
    for (; bytes >= 4; bytes -= 4, target += 4, source += 4) {
      *(word *)target = *(const word *)source;
    }
  }
  while (bytes-- > 0) {
    *target++ = *source++;
  }
  return to;
}

void *memmove(void *to, const void *from, size_t bytes) {
  unsigned char *target = to;
  const unsigned char *source = from;
  if ((uintptr_t)target - (uintptr_t)source >= bytes) {
    return memcpy(to, from, bytes); /* ours copies upwards */
  }
  while (bytes-- > 0) {
    target[bytes] = source[bytes];
  }
  return to;
}

void *memset(void *to, int value, size_t bytes) {
  unsigned char *target = to;
  const word four = (unsigned char)value * 0x01010101u;
  for (; bytes > 0 && ((uintptr_t)target & 3u) != 0; bytes--) {
    *target++ = (unsigned char)value;
  }
  for (; bytes >= 16; bytes -= 16, target += 16) {
    ((word *)target)[0] = ((word *)target)[1] = ((word *)target)[2] = ((word *)target)[3] = four;
  }
  for (; bytes >= 4; bytes -= 4, target += 4) {
    *(word *)target = four;
  }
  while (bytes-- > 0) {
    *target++ = (unsigned char)value;
  }
  return to;
}

int memcmp(const void *left, const void *right, size_t bytes) {
  const unsigned char *a = left, *b = right;
  for (; bytes > 0; bytes--, a++, b++) {
    if (*a != *b) {
      return *a - *b;
    }
  }
  return 0;
}

size_t strlen(const char *text) {
  size_t length = 0;
  while (text[length] != '\0') {
    length++;
  }
  return length;
}
