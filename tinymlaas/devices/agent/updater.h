/* Slots, verification, self-test and trial, for firmware that brings the bytes itself: by mcumgr, MQTT, hawkBit.
 *
 * Compile updater.c, slots.c, module.c and all that includes this header with -DTINYMLAAS_WITHOUT_LWM2M. Of the port
 * it uses flash, hash, verify, lock and what says which modules fit; without `seconds`, each tick counts as one. One
 * thread calls these functions; inferences are as agent.h says. */
#ifndef TINYMLAAS_UPDATER_H
#define TINYMLAAS_UPDATER_H

#include "agent.h"

#ifdef __cplusplus
extern "C" {
#endif

/* From 50 on, these are Update Results of LwM2M's object 9. */
enum tinymlaas_result {
    TINYMLAAS_OK,
    TINYMLAAS_BUSY,        /* a module is tested or on trial, or an inference holds the free slot: try later */
    TINYMLAAS_OUT_OF_TURN, /* no image is open, none is complete, or there is none to go back to */
    TINYMLAAS_TOO_LARGE = 50,
    TINYMLAAS_TOO_LITTLE_RAM,  /* for its arena or its stack */
    TINYMLAAS_NOT_SIGNED = 53, /* by a trusted key, or changed since, or incomplete */
    TINYMLAAS_UNSUITABLE,      /* no image, for another core or other code, or with other inputs or outputs */
    TINYMLAAS_NOT_NEWER = 57,
    TINYMLAAS_NOT_WRITTEN
};

struct tinymlaas_status {
    uint32_t version;  /* of the module that runs, or 0; TINYMLAAS_LINKED for the linked weights */
    uint32_t received; /* bytes of the open image: where a transfer goes on, also after a reset */
    bool testing;      /* a new module waits for its self-test in tinymlaas_begin */
    bool on_trial;
    enum tinymlaas_fault fault;
    uint32_t fault_version;
    struct tinymlaas_counters counters;
    uint32_t received_version; /* of the open image, once its header has come: go on only with the same one */
};

/* Begins: finds the module that was active. */
void tinymlaas_updater_start(struct tinymlaas_agent *agent, const struct tinymlaas_port *port);

/* Acts on self-tests and trials; call it about once a second. Returns whether the status has news to report. */
bool tinymlaas_updater_tick(struct tinymlaas_agent *agent);

/* Takes the bytes at `offset` of an image, in order and in pieces of any size. Offset 0 of another image begins that
 * one. A piece that comes again is ignored, and so is padding after the image's end. One that would leave a gap is
 * TINYMLAAS_OUT_OF_TURN, and must come again. */
enum tinymlaas_result tinymlaas_updater_write(struct tinymlaas_agent *agent, uint32_t offset, const uint8_t *data,
                                              uint32_t bytes, bool last);

/* Has the complete image tested, and put on trial. `changing`: its inputs and outputs may differ from the running
 * module's, where the port declares none, and so may their scales. */
enum tinymlaas_result tinymlaas_updater_activate(struct tinymlaas_agent *agent, bool changing);

/* Goes back to the module that the running one replaced, after testing it again. A port with `code` goes back to
 * the linked weights if that module is gone. */
enum tinymlaas_result tinymlaas_updater_return(struct tinymlaas_agent *agent);

/* Puts a key list into force, and drops an image that is open. TINYMLAAS_UNSUITABLE: it is no list, or the port takes
 * none. Send the lists in the order of their versions. */
enum tinymlaas_result tinymlaas_updater_trust(struct tinymlaas_agent *agent, const uint8_t *list, uint32_t bytes);

/* Writes which keys are in force (docs/reference/device-image-format.md); returns the length, 0 for a port without `verify_with`. */
uint32_t tinymlaas_updater_keys(const struct tinymlaas_agent *agent, uint8_t report[TINYMLAAS_KEY_REPORT_BYTES]);

void tinymlaas_updater_status(const struct tinymlaas_agent *agent, struct tinymlaas_status *status);

/* Enough while the port's texts have 170 characters in all. */
#ifdef TINYMLAAS_WEIGHTS_ONLY
#define TINYMLAAS_REPORT_BYTES 812
#else
#define TINYMLAAS_REPORT_BYTES 768
#endif

/* Writes the report that makes the device a member of a fleet (docs/devices/own-transport.md). Returns its length, or 0 if
 * `size` is too small. `key` is the device's own, from `tinymlaas devices add`. The port needs its `endpoint`, and
 * as `lifetime` more seconds than lie between two reports. The first report after a start writes a journal record,
 * unless that was a wake (`woke`) or the port's `retained_reports` has survived. */
uint32_t tinymlaas_updater_report(struct tinymlaas_agent *agent, const uint8_t *key, uint32_t key_bytes,
                                  uint8_t *report, uint32_t size);

#ifdef __cplusplus
}
#endif

#endif
