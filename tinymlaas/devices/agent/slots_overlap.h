/* Finds firmware or foreign data in the agent's flash, which check_flash.cmake may not see. */
#ifndef TINYMLAAS_SLOTS_OVERLAP_H
#define TINYMLAAS_SLOTS_OVERLAP_H

#include "agent_part.h"
#include "agent_state.h"

#if defined(ESP_PLATFORM) || defined(__ZEPHYR__) || defined(TINYMLAAS_ENCRYPTED_FLASH)

/* A partition table gives the agent its flash, or the content cannot be judged. */
#define has_foreign_bytes(agent) false
#define write_claim(port, place, buffer) (place)

#else

/* Whether a journal without any record holds something that no agent has written. */
INTERNAL bool has_foreign_bytes(const struct tinymlaas_agent *agent);

/* Writes the claim to a blank place of the first page, which must hold nothing foreign. Returns the next place, or null
 * after a failure. With ECC, 0xff that a programmer has written looks blank, but needs an erase. */
INTERNAL const uint8_t *write_claim(const struct tinymlaas_port *port, const uint8_t *place,
                                    uint8_t buffer[TINYMLAAS_WRITE_BYTES]);

#endif

#if defined(__unix__) || defined(__APPLE__) || defined(_WIN32) || defined(ESP_PLATFORM) || defined(__XTENSA__) || \
    defined(__ZEPHYR__) || defined(TINYMLAAS_ENCRYPTED_FLASH)

/* These map their flash, so that addresses say nothing about it, or divide it into partitions. */
#define overlaps_firmware(port) false

#else

/* Whether one of the firmware's known addresses lies in the journal or a slot. */
INTERNAL bool overlaps_firmware(const struct tinymlaas_port *port);

#endif

#endif
