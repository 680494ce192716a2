/* Firmware updates, as any Zephyr application does them. Model updates do not need this file. */
#include "firmware.h"

#include <zephyr/dfu/flash_img.h>
#include <zephyr/dfu/mcuboot.h>
#include <zephyr/kernel.h>
#include <zephyr/net/lwm2m.h>
#include <zephyr/sys/reboot.h>

static struct flash_img_context image;
static uint8_t buffer[256];

static void *get_buffer(uint16_t instance, uint16_t resource, uint16_t index, size_t *bytes)
{
    *bytes = sizeof buffer;
    return buffer;
}

static int write_block(uint16_t instance, uint16_t resource, uint16_t index, uint8_t *data, uint16_t bytes, bool last,
                       size_t total, size_t offset)
{
    int error = offset == 0 ? flash_img_init(&image) : 0;

    if (error == 0) {
        error = flash_img_buffered_write(&image, data, bytes, last);
    }
    return error == -ENOMEM ? -ENOSPC : error; /* the image is larger than the slot */
}

static void reboot(struct k_work *work)
{
    sys_reboot(SYS_REBOOT_COLD);
}

static int update(uint16_t instance, uint8_t *arguments, uint16_t bytes)
{
    static K_WORK_DELAYABLE_DEFINE(later, reboot);
    int error = boot_request_upgrade(BOOT_UPGRADE_TEST);

    if (error == 0) {
        k_work_schedule(&later, K_SECONDS(2)); /* the server gets its answer first */
    }
    return error;
}

void firmware_setup(void)
{
    lwm2m_register_pre_write_callback(&LWM2M_OBJ(5, 0, 0), get_buffer);
    lwm2m_firmware_set_write_cb(write_block);
    lwm2m_firmware_set_update_cb(update);
    if (!boot_is_img_confirmed()) { /* this is the first start after an update */
        lwm2m_set_u8(&LWM2M_OBJ(5, 0, 5), RESULT_SUCCESS);
    }
}

void firmware_confirm(void)
{
    if (!boot_is_img_confirmed()) {
        boot_write_img_confirmed();
    }
}
