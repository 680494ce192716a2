/* Finds firmware or foreign data in the agent's flash, which check_flash.cmake may not see. A part of slots.c. */
#ifndef TINYMLAAS_SLOTS_OVERLAP_H
#define TINYMLAAS_SLOTS_OVERLAP_H

#include "slots_flash.h"

#if defined(ESP_PLATFORM) || defined(__ZEPHYR__) || defined(TINYMLAAS_ENCRYPTED_FLASH)

/* A partition table gives the agent its flash, or the content cannot be judged. */
#define has_foreign_bytes(agent) false
#define write_claim(port, place, buffer) (place)

#else

/* Precedes a journal's first record. A record that is cut short can look like anything; this word, followed by erased
 * bytes, cannot. Earlier agents skip it as a damaged record. */
#define CLAIM 0x4a4c4d55u

/* Whether these bytes are erased, or the zeros that fill a gap in a .bin file. */
static bool is_padding(const uint8_t *place, const uint8_t *end)
{
    while (place < end && (*place == 0 || *place == 0xff)) {
        place++;
    }
    return place == end;
}

/* Whether a journal without any record holds something that no agent has written. */
static bool has_foreign_bytes(const struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    const uint32_t step = record_stride(port);
    const uint8_t *second = port->journal + port->page_bytes;
    bool follows_blank = false;

    for (const uint8_t *place = port->journal; place < second + port->page_bytes; place += step) {
        uint32_t word;
        uint32_t excused = 0; /* bytes of a write that was cut short */

        tinymlaas_show_progress();
        if (!is_readable(port, place, step)) {
            continue;
        }
        memcpy(&word, place, sizeof word);
        if (word == CLAIM) {
            return false;
        }
        if (!follows_blank) { /* a first record has the sequence 1, and a cut write leaves bits set */
            excused = word == 1 || (place == second && (word & 1) != 0) ? RECORD_BYTES : sizeof word;
        }
        if (!is_padding(place + excused, place + step)) {
            return true;
        }
        follows_blank |= is_blank(port, place);
        /* Without room for a claim, the agent erases the second page and begins it with its key list, if any. */
        if (!follows_blank && place + step == second && (agent->key_list != 0 || !is_blank(port, place + port->page_bytes))) {
            return false;
        }
    }
    return false;
}

/* Writes the claim to a blank place of the first page, which must hold nothing foreign. Returns the next place, or null
 * after a failure. With ECC, 0xff that a programmer has written looks blank, but needs an erase. */
static const uint8_t *write_claim(const struct tinymlaas_port *port, const uint8_t *place,
                                  uint8_t buffer[TINYMLAAS_WRITE_BYTES])
{
    const uint32_t claim = CLAIM;

    memcpy(buffer, &claim, sizeof claim);
    if (!write_and_verify(port, place, buffer, sizeof claim)) {
        place = port->journal;
        if (!erase_flash(port, place, port->page_bytes) || !write_and_verify(port, place, buffer, sizeof claim)) {
            return 0;
        }
    }
    return place + record_stride(port);
}

#endif

#if defined(__unix__) || defined(__APPLE__) || defined(_WIN32) || defined(ESP_PLATFORM) || defined(__XTENSA__) || \
    defined(__ZEPHYR__) || defined(TINYMLAAS_ENCRYPTED_FLASH)

/* These map their flash, so that addresses say nothing about it, or divide it into partitions. */
#define overlaps_firmware(port) false

#else

#if defined(__GNUC__) && defined(__ELF__)
/* What the linker scripts of ST and of CMSIS define. One that a script lacks is 0. */
#define LINKER_SYMBOL(name, symbol) extern const char name[] __asm__(#symbol) __attribute__((weak))
#else
#define LINKER_SYMBOL(name, symbol) enum { name }
#endif

LINKER_SYMBOL(text_end, _etext);
LINKER_SYMBOL(st_data_in_flash, _sidata);
LINKER_SYMBOL(st_data_start, _sdata);
LINKER_SYMBOL(st_data_end, _edata);
LINKER_SYMBOL(cmsis_data_in_flash, __etext);
LINKER_SYMBOL(cmsis_data_start, __data_start__);
LINKER_SYMBOL(cmsis_data_end, __data_end__);

/* Returns where the initial values of the variables end in flash, or 0. */
static inline uintptr_t end_of_data(uintptr_t in_flash, uintptr_t start, uintptr_t end)
{
    return in_flash != 0 && start != 0 ? in_flash + (end - start) : in_flash;
}

/* Whether one of the firmware's known addresses lies in the journal or a slot. */
static bool overlaps_firmware(const struct tinymlaas_port *port)
{
    static const uint8_t own_constant = 1;
    const uintptr_t used[] = {
        (uintptr_t)write_and_verify,
        (uintptr_t)&own_constant,
        (uintptr_t)text_end - 1,
        end_of_data((uintptr_t)st_data_in_flash, (uintptr_t)st_data_start, (uintptr_t)st_data_end) - 1,
        end_of_data((uintptr_t)cmsis_data_in_flash, (uintptr_t)cmsis_data_start, (uintptr_t)cmsis_data_end) - 1,
    };

    for (uint32_t i = 0; i < sizeof used / sizeof *used; i++) {
        const uintptr_t behind = used[i] - (uintptr_t)port->journal;

        if (behind < 2 * port->page_bytes || used[i] - (uintptr_t)port->slots[0] < port->slot_bytes ||
            used[i] - (uintptr_t)port->slots[1] < port->slot_bytes) {
            return true;
        }
    }
    return false;
}

#endif

#endif
