/* A firmware that is not confined to a partition of its own may grow into ours, and would be erased by an update. */
#define TINYMLAAS_START(label) \
	COND_CODE_1(DT_NODE_HAS_COMPAT(DT_NODELABEL(label), zephyr_mapped_partition), \
		    (DT_REG_ADDR(DT_NODELABEL(label))), \
		    ((CONFIG_FLASH_BASE_ADDRESS + DT_PROP_BY_IDX(DT_NODELABEL(label), reg, 0))))
#define TINYMLAAS_IS_CLEAR(label) \
	(__rom_region_start + _flash_used <= TINYMLAAS_START(label) || \
	 __rom_region_start >= TINYMLAAS_START(label) + DT_REG_SIZE(DT_NODELABEL(label)))

ASSERT(TINYMLAAS_IS_CLEAR(tinymlaas_slots), "the firmware overlaps the partition tinymlaas_slots")
ASSERT(TINYMLAAS_IS_CLEAR(tinymlaas_journal), "the firmware overlaps the partition tinymlaas_journal")
