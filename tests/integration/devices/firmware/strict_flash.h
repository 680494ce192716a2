/* What the firmware of lives/device.py shares with its test, and flash that is strict about its rules.
 * It builds with every released agent. */
#include <setjmp.h>
#include <stdlib.h>
#include <string.h>

#include "agent.h"
#include "p256.h"

/* As `Action`, `Cause`, `OtherFirmware`, `Cell` and `Rule` in device.py. */
enum { START, WRITE, ACTIVATE, TRUST, RETURN, SEND_REPORT, TICK, TURN, HOLD, RELEASE };
enum { POWER_ON, CRASH, WAKE, WAKE_WITH_DAMAGED_RAM };
enum { OTHER_MODULE = 1, OTHER_WEIGHTS, SMALL_STACK };
enum { WRITABLE, TORN, PADDED, WRITTEN };
enum { OWN_FLASH_ONLY = 1, ERASED_FLASH_ONLY, HELD_MODULE_STAYS, SHORT_LOCKS, FED_WATCHDOG };
enum { NO_MODULE = -2, POWER_CUT = -3, HANG = -4 };

/* As `Shared` in device.py, which describes the fields. */
struct shared {
    uint8_t *flash, *cells;
    uint32_t slot_0, slot_1, slot_bytes, erase_bytes, journal, page_bytes, write_bytes, has_ecc;
    uint32_t has_small_arena, knows_crashes, knows_wakes, retains, follows_resets, bridges, trial_inferences;
    uint32_t check_seconds, has_no_clock, other_firmware, key_count, keys_version;
    uint32_t tears_padding, seconds, operations_left, operations_to_failure, hides_failure, noise, offset;
    uint32_t hanging_version, hangs_in_test, failing_version, fails_in_test, rejected_version, confirmed_version;
    uint32_t broken_rule, operations, events, runs, answering_version;
    uint32_t version, is_settled, is_testing, fault, fault_version, received, received_version, errors;
    float scores[4];
    uint8_t keys[4][64], root[64], report[1024];
};

static struct shared *shared;
static struct tinymlaas_port port;
static jmp_buf reset;

/* Makes `shared` the device that the next calls are about. */
void attach(struct shared *device)
{
    shared = device;
}

static void require(bool holds, uint32_t rule)
{
    if (!holds) {
        shared->broken_rule = rule;
    }
}

static bool is_within(const uint8_t *at, uint32_t bytes, const uint8_t *start, uint32_t size, uint32_t unit)
{
    return at >= start && at + bytes <= start + size && (at - start) % unit == 0 && bytes % unit == 0;
}

static bool is_agents_flash(const uint8_t *at, uint32_t bytes, bool is_write)
{
    return is_within(at, bytes, port.journal, 2 * port.page_bytes, is_write ? port.write_bytes : port.page_bytes) ||
           is_within(at, bytes, port.slots[at >= port.slots[1]], port.slot_bytes,
                     is_write ? port.write_bytes : shared->erase_bytes);
}

/* Writes, or erases if `data` is null. A cut leaves some bits unchanged: of one unit, or of the whole page.
 *
 * With ECC a unit is written once, even with 0xff. An STM32L4 refuses a second write (RM0432, PROGERR); other chips
 * take it, and the unit is then unreadable. */
static bool change_flash(const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    const bool is_cut = shared->operations_left > 0 && --shared->operations_left == 0;
    const uint32_t unit = data != 0 ? port.write_bytes : bytes;
    const uint32_t done = is_cut ? rand_r(&shared->noise) % (bytes / unit) * unit : bytes;
    uint8_t *to = (uint8_t *)at;
    uint8_t *cells = shared->cells + (at - shared->flash);

    shared->operations++;
    if (!is_agents_flash(at, bytes, data != 0)) {
        require(false, OWN_FLASH_ONLY);
        return false;
    }
    if (!is_cut && shared->operations_to_failure > 0 && --shared->operations_to_failure == 0) {
        return shared->hides_failure && data != 0;
    }
    if (data != 0 && !is_cut && !shared->tears_padding && memchr(cells, PADDED, bytes) != 0) {
        return false;
    }
    if (data == 0) {
        memset(to, 0xff, done);
        memset(cells, WRITABLE, done);
    }
    for (uint32_t i = 0; data != 0 && i < done; i++) {
        require(to[i] == 0xff && (cells[i] == WRITABLE || cells[i] == PADDED), ERASED_FLASH_ONLY);
        to[i] &= data[i];
        cells[i] = cells[i] == PADDED ? TORN : shared->has_ecc ? WRITTEN : WRITABLE;
    }
    if (!is_cut) {
        return true;
    }
    for (uint32_t i = done; i < done + unit; i++) {
        const uint8_t bits = rand_r(&shared->noise) >> 8;

        to[i] = data != 0 ? to[i] & (data[i] | bits) : to[i] | bits;
        cells[i] = shared->has_ecc ? TORN : WRITABLE;
    }
    longjmp(reset, POWER_CUT);
}

static bool readable(void *context, const uint8_t *at, uint32_t bytes)
{
    return memchr(shared->cells + (at - shared->flash), TORN, bytes) == 0;
}

/* Remembers the agent's own verdicts, since thousands of starts ask the same. */
static bool verify_once(const uint8_t key[64], const uint8_t digest[32], const uint8_t signature[64])
{
    static struct {
        uint8_t question[160];
        bool answer;
    } cache[1 << 14];
    uint8_t question[160];
    uint32_t row;

    memcpy(question, key, 64);
    memcpy(question + 64, digest, 32);
    memcpy(question + 96, signature, 64);
    row = ((key[0] ^ digest[0] ^ signature[0]) << 8 | (key[1] ^ digest[1] ^ signature[1])) % (1 << 14);
    if (memcmp(cache[row].question, question, sizeof question) != 0) {
        memcpy(cache[row].question, question, sizeof question);
        cache[row].answer = tinymlaas_p256_verify(key, digest, signature);
    }
    return cache[row].answer;
}

static uint32_t seconds(void *context)
{
    return shared->seconds;
}

/* Begins a port with the fields that every release has. */
static void describe_flash(void)
{
    port = (struct tinymlaas_port){
        .slots = {shared->flash + shared->slot_0, shared->flash + shared->slot_1},
        .slot_bytes = shared->slot_bytes,
        .journal = shared->flash + shared->journal,
        .page_bytes = shared->page_bytes,
        .write_bytes = shared->write_bytes,
        .seconds = seconds,
        .core = "host",
        .fpu = 2,
    };
}
