/* A firmware that is not confined to a partition of its own may grow into ours, and would be erased by an update. */
#define TINYMLAAS_START(label) (CONFIG_FLASH_BASE_ADDRESS + DT_REG_ADDR(DT_NODELABEL(label)))
#define TINYMLAAS_IS_CLEAR(label) \
	(__rom_region_start + _flash_used <= TINYMLAAS_START(label) || \
	 __rom_region_start >= TINYMLAAS_START(label) + DT_REG_SIZE(DT_NODELABEL(label)))

ASSERT(TINYMLAAS_IS_CLEAR(tinymlaas_slots), "the firmware overlaps the partition tinymlaas_slots")
ASSERT(TINYMLAAS_IS_CLEAR(tinymlaas_journal), "the firmware overlaps the partition tinymlaas_journal")
