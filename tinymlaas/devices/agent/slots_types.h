/* The constants that the slots and the transports share. */
#ifndef TINYMLAAS_SLOTS_TYPES_H
#define TINYMLAAS_SLOTS_TYPES_H

/* The linked weights count as a third slot, which is never written, verified or on trial. */
enum { SLOT_LINKED = 2, SLOT_NONE = 0xff };

/* Update State and Update Result of LwM2M's object 9, version 1.0. */
enum { INITIAL, DOWNLOAD_STARTED, DOWNLOADED, DELIVERED, INSTALLED };
enum {
    RESULT_INITIAL,
    DOWNLOADING,
    SUCCESSFULLY_INSTALLED,
    SUCCESSFULLY_DOWNLOADED,
    NOT_ENOUGH_STORAGE = 50,
    OUT_OF_MEMORY,
    CONNECTION_LOST,
    INTEGRITY_FAILURE,
    UNSUPPORTED_TYPE,
    INVALID_URI = 56,
    OLDER_VERSION, /* "device defined update error" */
    INSTALLATION_FAILURE
};

enum { KEYS_BUSY = 1 }; /* from slots_trust, beside these results */

enum { FROM_PUSH, FROM_DELTA, FROM_URI };
enum { UNTESTED, TESTING, PASSED, FAILED };

/* The agent's flags, as the journal has them. IDLE: no inference has succeeded on trial since the last start. */
enum { ON_TRIAL = 0x20, FORMER_ON_TRIAL = 0x40, IDLE_ON_TRIAL = 0x80 };
enum { CRASHED_IN_PAUSE = FORMER_ON_TRIAL }; /* that bit is free, since a module that was paused has no former one */
/* A decision on the module on trial is this, or the fault for which it is given up. */
enum { CONFIRMED = 0xff };

#endif
