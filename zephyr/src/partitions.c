/* The agent's flash, from two partitions of the devicetree. Each is split in halves: two slots, two journal pages. */
#include <zephyr/cache.h>
#include <zephyr/devicetree.h>
#include <zephyr/drivers/flash.h>
#include <zephyr/logging/log.h>
#include <zephyr/storage/flash_map.h>

#include "parts.h"

LOG_MODULE_DECLARE(tinymlaas, CONFIG_TINYMLAAS_LOG_LEVEL);

#define SLOTS DT_NODELABEL(tinymlaas_slots)
#define JOURNAL DT_NODELABEL(tinymlaas_journal)
#define FLASH DT_CHOSEN(zephyr_flash)

/* A partition is a child of "fixed-partitions", or since Zephyr 4.4 a "zephyr,mapped-partition". The address of the
 * first kind is an offset in its flash, and that of the second is the processor's. */
#define IS_FIXED(node) DT_NODE_HAS_COMPAT(DT_PARENT(node), fixed_partitions)
#ifdef DT_MAPPED_PARTITION_ID /* these releases may also translate the address of the first kind */
#define FIXED_OFFSET(node) DT_PROP_BY_IDX(node, reg, 0)
#else
#define FIXED_OFFSET(node) DT_REG_ADDR(node)
#endif
#ifndef PARTITION_ID /* before Zephyr 4.4 */
#define PARTITION_ID(label) DT_FIXED_PARTITION_ID(DT_NODELABEL(label))
#endif
#define OFFSET_OF(node)                                                                                                \
    ((int64_t)COND_CODE_1(IS_FIXED(node), (FIXED_OFFSET(node)), (DT_REG_ADDR(node) - (int64_t)DT_REG_ADDR(FLASH))))
#define END_OF(node) (OFFSET_OF(node) + (int64_t)DT_REG_SIZE(node))
#define IS_IN_OTHER_FLASH(node) COND_CODE_1(IS_FIXED(node), (!DT_SAME_NODE(DT_GPARENT(node), FLASH)), (0))

/* Zephyr itself lets partitions overlap, and an update would then erase MCUboot's image or the settings. */
#define ASSERT_APART(other, label)                                                                                     \
    BUILD_ASSERT(DT_SAME_NODE(other, DT_NODELABEL(label)) || IS_IN_OTHER_FLASH(other) ||                               \
                     END_OF(other) <= OFFSET_OF(DT_NODELABEL(label)) ||                                                \
                     END_OF(DT_NODELABEL(label)) <= OFFSET_OF(other),                                                  \
                 "the partition " #label " overlaps " DT_NODE_FULL_NAME(other) ": move or shrink one of them");
#define ASSERT_BOTH_APART(other) ASSERT_APART(other, tinymlaas_slots) ASSERT_APART(other, tinymlaas_journal)
#define ASSERT_TABLE_APART(table) DT_FOREACH_CHILD(table, ASSERT_BOTH_APART)
DT_FOREACH_STATUS_OKAY(fixed_partitions, ASSERT_TABLE_APART)
DT_FOREACH_STATUS_OKAY(zephyr_mapped_partition, ASSERT_BOTH_APART)

/* That check must have met every partition of our table. A disabled one may still be the boot loader's. */
#define IS_CHECKED(node)                                                                                               \
    (IS_FIXED(node) ? DT_NODE_HAS_STATUS(DT_PARENT(node), okay) : DT_NODE_HAS_COMPAT(node, zephyr_mapped_partition))
#define ASSERT_CHECKED(node)                                                                                           \
    BUILD_ASSERT(IS_CHECKED(node), "the check for overlaps cannot see " DT_NODE_FULL_NAME(node) ": put it into a "     \
                                   "table of fixed-partitions, or give it the compatible zephyr,mapped-partition");    \
    COND_CODE_1(DT_NODE_HAS_STATUS(node, okay), (), (ASSERT_BOTH_APART(node)))
DT_FOREACH_CHILD(DT_PARENT(SLOTS), ASSERT_CHECKED)
#if !DT_SAME_NODE(DT_PARENT(SLOTS), DT_PARENT(JOURNAL))
DT_FOREACH_CHILD(DT_PARENT(JOURNAL), ASSERT_CHECKED)
#endif

#define IS_IN_CODE_FLASH(node) (!IS_IN_OTHER_FLASH(node) && OFFSET_OF(node) >= 0 && END_OF(node) <= DT_REG_SIZE(FLASH))
BUILD_ASSERT(IS_IN_CODE_FLASH(SLOTS) && IS_IN_CODE_FLASH(JOURNAL),
             "models run in place, so tinymlaas_slots and tinymlaas_journal must lie within zephyr,flash");
BUILD_ASSERT(DT_REG_SIZE(JOURNAL) >= 2048, "tinymlaas_journal needs at least 2 KiB");

/* Flash with pages of several sizes does not have this property, and is checked at the start. */
#define PAGE_BYTES DT_PROP_OR(FLASH, erase_block_size, 16)
#define HAS_WHOLE_HALVES(node) (OFFSET_OF(node) % PAGE_BYTES == 0 && DT_REG_SIZE(node) % (2 * PAGE_BYTES) == 0)
BUILD_ASSERT(HAS_WHOLE_HALVES(SLOTS) && HAS_WHOLE_HALVES(JOURNAL),
             "tinymlaas_slots and tinymlaas_journal must each start at an erase page and have an even number of them");

static const struct flash_area *slots, *journal;
static const uint8_t *mapped; /* the address of the flash's first byte */

#ifdef CONFIG_NATIVE_LIBRARY
#include <zephyr/drivers/flash/flash_simulator.h>

int tinymlaas_host_allow_execution(const void *at, unsigned long bytes);

static bool map(void)
{
    size_t bytes;

    mapped = flash_simulator_get_memory(flash_area_get_device(slots), &bytes);
#ifdef TINYMLAAS_WEIGHTS_ONLY
    return true;
#else
    return tinymlaas_host_allow_execution(mapped + slots->fa_off, slots->fa_size) == 0;
#endif
}
#else
static bool map(void)
{
    mapped = (const uint8_t *)COND_CODE_1(IS_FIXED(SLOTS), (CONFIG_FLASH_BASE_ADDRESS), (DT_REG_ADDR(FLASH)));
    return true;
}
#endif

/* Returns the partition that has an address, and the offset in it. */
static const struct flash_area *area_at(const uint8_t *at, off_t *offset)
{
    off_t in_flash = (off_t)((uintptr_t)at - (uintptr_t)mapped);
    bool is_slot = in_flash >= slots->fa_off && in_flash < slots->fa_off + (off_t)slots->fa_size;
    const struct flash_area *area = is_slot ? slots : journal;

    *offset = in_flash - area->fa_off;
    return area;
}

static bool finish(int error, const uint8_t *at, uint32_t bytes)
{
    if (error != 0) {
        LOG_ERR("cannot change the flash at %p: error %d", (const void *)at, error);
    }
    (void)sys_cache_data_invd_range((void *)at, bytes);
    (void)sys_cache_instr_invd_all(); /* not every architecture can do it for a range */
    return error == 0;
}

static bool erase_flash(void *context, const uint8_t *at, uint32_t bytes)
{
    off_t offset;
    const struct flash_area *area = area_at(at, &offset);

    ARG_UNUSED(context);
    return finish(flash_area_flatten(area, offset, bytes), at, bytes); /* RRAM and MRAM have no erase */
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    off_t offset;
    const struct flash_area *area = area_at(at, &offset);

    ARG_UNUSED(context);
    return finish(flash_area_write(area, offset, data, bytes), at, bytes);
}

/* Whether each half of a partition is whole pages. `page_bytes` gets their size, or 0 if they differ. */
static bool has_whole_halves(const struct flash_area *area, uint32_t *page_bytes)
{
    off_t at = area->fa_off;

    for (size_t half = 1; half <= 2; half++) {
        off_t end = area->fa_off + (off_t)(area->fa_size / 2 * half);
        struct flash_pages_info page;

        for (; at < end; at += (off_t)page.size) {
            if (flash_get_page_info_by_offs(flash_area_get_device(area), at, &page) != 0 || page.start_offset != at) {
                return false;
            }
            *page_bytes = at == area->fa_off || page.size == *page_bytes ? (uint32_t)page.size : 0;
        }
        if (at != end) {
            return false;
        }
    }
    return true;
}

bool tinymlaas_partitions_open(struct tinymlaas_port *port)
{
    uint32_t journal_page_bytes = 0;

    if (flash_area_open(PARTITION_ID(tinymlaas_slots), &slots) != 0 ||
        flash_area_open(PARTITION_ID(tinymlaas_journal), &journal) != 0 || !map()) {
        LOG_ERR("cannot open the partitions tinymlaas_slots and tinymlaas_journal");
        return false;
    }
    if (!has_whole_halves(slots, &port->erase_bytes) || !has_whole_halves(journal, &journal_page_bytes)) {
        LOG_ERR("each half of tinymlaas_slots and of tinymlaas_journal must be whole erase pages");
        return false;
    }
    port->write_bytes = flash_area_align(slots);
    if (port->write_bytes > TINYMLAAS_WRITE_BYTES) {
        LOG_ERR("this flash writes %u bytes at once, but the agent at most %u", port->write_bytes,
                TINYMLAAS_WRITE_BYTES);
        return false;
    }
    port->slot_bytes = (uint32_t)slots->fa_size / 2;
    port->slots[0] = mapped + slots->fa_off;
    port->slots[1] = port->slots[0] + port->slot_bytes;
    port->journal = mapped + journal->fa_off;
    port->page_bytes = (uint32_t)journal->fa_size / 2;
    port->erase = erase_flash;
    port->write = write_flash;
    return true;
}
