/* Flash, timer and output for firmware with the agent on QEMU's mps2-an386. */
#include <string.h>

#include "module.h"

enum { SLOT_BYTES = 1 << 20, PAGE_BYTES = 4096 };

/* RAM between the variables and the stack stands for the flash. QEMU loads the images behind it. */
#define FLASH ((uint8_t *)0x21800000)
#define FILE_OF(version) ((const struct tinymlaas_image *)(FLASH + (2 + (version)) * SLOT_BYTES))
#define TIMER ((volatile uint32_t *)0x40000000) /* control, value, reload */
#define UART ((volatile uint32_t *)0x40004000)  /* data, state, control, interrupts, divider */
#define RESET_CONTROL (*(volatile uint32_t *)0xe000ed0c)

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    return memset((void *)at, 0xff, bytes) != 0;
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    return memcpy((void *)at, data, bytes) != 0;
}

static void print(const char *name, uint32_t number)
{
    while (*name != 0) {
        UART[0] = *name++;
    }
    UART[0] = ' ';
    for (int shift = 28; shift >= 0; shift -= 4) {
        UART[0] = "0123456789abcdef"[number >> shift & 15];
    }
    UART[0] = '\n';
}

static void end_emulation(void)
{
    RESET_CONTROL = 0x05fa0004;
    for (;;) {
    }
}

/* The start-up code calls it. */
void on_fault(const uint32_t *frame)
{
    print("fault at", frame[6]);
    end_emulation();
}

static void start_board(void)
{
    UART[4] = 16;
    UART[2] = 1;
    TIMER[1] = TIMER[2] = UINT32_MAX;
    TIMER[0] = 1;
    memset(FLASH, 0xff, 2 * (SLOT_BYTES + PAGE_BYTES));
}
