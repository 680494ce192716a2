/* A part of slots.c; see agent_part.h. */
#include "slots_overlap.h"

#ifdef TINYMLAAS_DEFINE_PARTS

#include <string.h>

#include "slots_flash.h"

#ifndef has_foreign_bytes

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

bool has_foreign_bytes(const struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    const uint32_t step = record_stride(port);
    const uint32_t cut_bytes = step < LINKED_RECORD_BYTES ? step : LINKED_RECORD_BYTES; /* of one place */
    const uint8_t *second = port->journal + port->page_bytes;
    bool follows_blank = false;

    for (const uint8_t *place = port->journal; place < second + port->page_bytes; place += step) {
        tinymlaas_show_progress();
        if (is_readable(port, place, step)) {
            uint32_t word;
            uint32_t excused = 0; /* bytes of a write that was cut short */

            memcpy(&word, place, sizeof word);
            if (word == CLAIM) {
                return false;
            }
            if (!follows_blank) { /* a first record has the sequence 1, and a cut write leaves bits set */
                excused = word == 1 || (place == second && (word & 1) != 0) ? cut_bytes : sizeof word;
            }
            if (!is_padding(place + excused, place + step)) {
                return true;
            }
            follows_blank |= is_blank(port, place);
        }
        /* Without room for a claim, the agent erases the second page and begins it with its key list, if any. */
        if (!follows_blank && place + step == second &&
            (agent->key_list != 0 || !is_blank(port, place + port->page_bytes))) {
            return false;
        }
    }
    return false;
}

const uint8_t *write_claim(const struct tinymlaas_port *port, const uint8_t *place,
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

#ifndef overlaps_firmware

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

bool overlaps_firmware(const struct tinymlaas_port *port)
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
