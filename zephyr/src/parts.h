/* What the files of the Zephyr module call in each other. */
#ifndef TINYMLAAS_ZEPHYR_PARTS_H
#define TINYMLAAS_ZEPHYR_PARTS_H

#include <stddef.h>

#include <tinymlaas/zephyr.h>

/* partitions.c: fills in the port's flash. Returns false, and logs why, if the partitions cannot be used. */
bool tinymlaas_partitions_open(struct tinymlaas_port *port);

/* engine.c: adds the objects to the LwM2M engine, and tells the server that their values have changed. */
bool tinymlaas_engine_register(void);
void tinymlaas_engine_report(void);

/* port.c: has the supervising thread look at the agent now. */
void tinymlaas_supervisor_wake(void);

/* resources.c: the agent's resources in the terms of Zephyr's engine. The caller holds the engine's registry lock,
 * and errors are negative errno values that the engine turns into CoAP codes. */

enum { TINYMLAAS_SOFTWARE_OBJECT = 9, TINYMLAAS_MODULE_OBJECT = 26241 };
enum { TINYMLAAS_PACKAGE_URI = 3 /* of the former */, TINYMLAAS_DELTA = 40 /* of the latter, and its last */ };

enum tinymlaas_resource_kind {
    TINYMLAAS_ABSENT,
    TINYMLAAS_READ_NUMBER,
    TINYMLAAS_READ_BOOLEAN,
    TINYMLAAS_READ_STRING,
    TINYMLAAS_READ_OPAQUE,
    TINYMLAAS_WRITE_OPAQUE,
    TINYMLAAS_WRITE_URI,
    TINYMLAAS_EXECUTE
};

enum tinymlaas_resource_kind tinymlaas_resource_kind(uint16_t object, uint16_t resource);

/* The value is valid until the next call. */
void *tinymlaas_resource_read(uint16_t object, uint16_t resource, size_t *bytes);
int tinymlaas_resource_write(uint16_t object, uint16_t resource, uint32_t offset, const uint8_t *data, uint32_t bytes,
                             bool last);
int tinymlaas_resource_execute(uint16_t object, uint16_t resource, const uint8_t *arguments, uint16_t bytes);

/* A package that the device fetches. `error` is that of the engine's download, or 0. */
int tinymlaas_fetch_begin(void);
int tinymlaas_fetch_take(uint32_t offset, const uint8_t *data, uint32_t bytes, bool last);
void tinymlaas_fetch_end(int error);

#endif
