/* Starts the slots, does what is due at a tick, and reports their state.
 *
 * The other jobs are in parts, as agent_part.h explains. They form layers: each calls only those listed before it. */
#define TINYMLAAS_DEFINE_PARTS
#include "slots.h"

#ifndef TINYMLAAS_SEPARATE_PARTS
#include "slots_access.c"         /* where the images are */
#include "slots_lock.c"           /* keeps other threads out */
#include "slots_run.c"            /* calls a module */
#include "slots_flash.c"          /* reads, erases and writes flash */
#include "slots_counters.c"       /* counts a module's inferences */
#include "slots_overlap.c"        /* whose the flash is */
#include "slots_sleep.c"          /* the agent's copy in retained RAM */
#include "slots_journal.c"        /* records in flash */
#include "slots_trust.c"          /* which keys count */
#include "slots_key_copies.c"     /* copies of the key lists in the slots */
#include "slots_verify.c"         /* whether an image may run */
#include "slots_selftest.c"       /* tests a new module */
#include "slots_comparison.c"     /* runs the former module beside the active one */
#include "slots_state.c"          /* which module is active, and which has failed */
#include "slots_trial.c"          /* installation, activation and trial */
#include "slots_download.c"       /* writes an image as it arrives */
#include "slots_inference.c"      /* what runs in the threads that infer */
#include "slots_recovery.c"       /* what the slots tell if the journal is lost */
#include "slots_keys.c"           /* takes key lists */
#endif

#include <stddef.h>
#include <string.h>

#include "slots_access.h"
#include "slots_comparison.h"
#include "slots_counters.h"
#include "slots_download.h"
#include "slots_flash.h"
#include "slots_journal.h"
#include "slots_lock.h"
#include "slots_overlap.h"
#include "slots_recovery.h"
#include "slots_selftest.h"
#include "slots_sleep.h"
#include "slots_state.h"
#include "slots_trial.h"
#include "slots_trust.h"
#include "slots_types.h"
#include "slots_verify.h"

/* Without a clock, each tick counts as a second. Comparisons count so too while the clock reads 0: firmware without
 * LwM2M may never have filled in the one of the port's template. */
NOINLINE static uint32_t read_clock(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    uint32_t seconds = port->seconds != 0 ? port->seconds(port->context) : agent->now + 1;

    /* A loop may tick many times for each inference, and its calls are not rare for that. */
    age_calls(agent, port->seconds != 0 && seconds != 0 ? seconds - agent->now : agent->now % TICKS_A_SECOND == 0);
    agent->now = seconds != 0 ? seconds : agent->now + 1;
    return seconds;
}

/* Makes a record that names no module, perhaps of an earlier firmware, name the linked weights. */
static void default_to_linked(struct record *latest)
{
    latest->floor = latest->floor != 0 ? latest->floor : TINYMLAAS_LINKED;
    if (latest->active >= SLOT_LINKED) {
        latest->active = SLOT_LINKED;
        latest->wanted = latest->wanted != 0 ? latest->wanted : TINYMLAAS_LINKED;
    }
}

#ifdef TINYMLAAS_WEIGHTS_ONLY
/* Removes from a record all weights that run, were lost, or are on their way. Returns false if there are none. */
static bool drop_downloads(const struct tinymlaas_agent *agent, struct record *latest)
{
    const uint8_t slot = latest->marks & 1;
    const struct tinymlaas_image *incoming = slots_image(agent, slot);
    uint32_t newest = latest->wanted, floor = latest->floor;

    if (latest->state != INITIAL && is_readable(agent->port, incoming, slots_head_bytes(agent->port)) &&
        check_header(agent, incoming, slot) == 0 && incoming->version > floor) {
        newest = floor = incoming->version; /* so that their rollout cannot send them again */
    }
    if (newest <= TINYMLAAS_LINKED) {
        return false;
    }
    *latest = (struct record){
        .floor = floor,
        .active = SLOT_LINKED,
        .marks = TINYMLAAS_SUPERSEDED << 1,
        .successes = COMPARED,
        .subject = newest,
    };
    return true;
}
#endif

/* Finds out from the journal how things stand. */
NOINLINE static void start_after_reset(struct tinymlaas_agent *agent, bool crashed)
{
    const struct tinymlaas_port *port = agent->port;
    struct record latest = {.active = SLOT_NONE};
    bool is_new_firmware = false, keeps_record = false, was_paused;

    journal_read(agent, &latest);
    agent->is_read_only = overlaps_firmware(port);
    if (agent->sequence != 0) {
        trust_start(agent);
    } else {
        begin_journal(agent, &latest);
        keeps_record = !crashed;
    }
    agent->is_found = (latest.state & FOUND_BIT) != 0;
    agent->is_former_found = (latest.state & FORMER_FOUND_BIT) != 0;
    was_paused = (latest.state & SUSPENDED_BITS) != 0;
    latest.successes = was_paused ? 0 : latest.successes; /* the agent of 0.6.0 counted its waits there */
    latest.state &= STATE_BITS;
#ifdef TINYMLAAS_WEIGHTS_ONLY
    const struct linked_id linked = slots_linked_id(port);

    is_new_firmware = latest.linked.weights != linked.weights;
    /* Weights for other code are found by their own code id, and may come again for this code. */
    if (is_new_firmware && latest.linked.code == linked.code && drop_downloads(agent, &latest)) {
        keeps_record = !crashed; /* so that a reverted firmware finds its weights; but a crash must be counted */
    }
#endif
    if (slots_code(port) != 0) {
        default_to_linked(&latest);
    }
    agent->floor = latest.floor;
    agent->former = latest.former;
    agent->active = latest.active < 2 || slots_code(port) != 0 ? latest.active : SLOT_NONE;
    agent->receiving = latest.marks & 1;
    agent->fault = latest.marks >> 1 & 15;
    agent->fault_version = latest.subject;
    agent->flags = latest.marks & (ON_TRIAL | FORMER_ON_TRIAL | IDLE_ON_TRIAL);
    agent->wanted = latest.wanted != 0 || agent->active == SLOT_NONE ? latest.wanted : latest.floor;
    agent->result = agent->fault != 0 ? latest.result : RESULT_INITIAL;
    agent->checked_at = read_clock(agent);
    slots_check(agent);
    if (agent->active != SLOT_NONE && agent->active != latest.active) {
        return; /* the former module has taken over */
    }
    if (agent->active != SLOT_NONE) {
        counters_resume(agent, slots_image(agent, agent->active));
        agent->counters.resets = latest.resets;
        agent->counters.crashes = latest.trial || latest.wanted == 0 ? 0 : latest.tries;
        agent->successes = latest.successes;
        agent->is_untested = (agent->flags & ON_TRIAL) != 0 && latest.successes == 0;
        agent->wanted = latest.wanted != 0 ? latest.wanted : agent->counters.version;
        resume_comparing(agent, latest.successes == COMPARED);
    }
    if (latest.state == UNFINISHED && agent->active == latest.active) {
        find_unfinished(agent, latest.subject);
    }
    if (latest.state == INSTALLED &&
        (agent->receiving == agent->active || slot_has_version(agent, agent->receiving, latest.subject))) {
        agent->state = INSTALLED;
        agent->result = latest.result;
        agent->trial = latest.trial;
        agent->tries = latest.tries;
    }
    if (was_paused) { /* this reset does not count: a watchdog may have bitten for want of answers */
        agent->flags |= crashed ? CRASHED_IN_PAUSE : 0;
        (void)save_state(agent);
    } else if (agent->trial) { /* a test has ended with a reset, or never begun */
        count_reset_in_test(agent, crashed, latest.subject);
    } else if (agent->active != SLOT_NONE && !keeps_record) {
        count_reset(agent, crashed, is_new_firmware);
    }
}

/* Verifies the modules that may run, if a slot was written before the sleep. */
static void start_after_sleep(struct tinymlaas_agent *agent)
{
    uint8_t fault;

    (void)read_clock(agent);
    agent->recent_calls = 0; /* the next sleep would lose a test that is spread */
    if (agent->suspension == TINYMLAAS_CRASHED) {
        resume_module(agent);
    }
    if (!agent->has_written_slot) {
        return;
    }
    agent->has_written_slot = false;
    slots_check(agent);
    fault = agent->state >= DELIVERED && agent->receiving != agent->active ? verify_slot(agent, agent->receiving) : 0;
    if (fault != 0) {
        (void)report_fault(agent, fault, agent->fault_version);
    }
}

void slots_start(struct tinymlaas_agent *agent)
{
    const struct tinymlaas_port *port = agent->port;
    bool crashed;

    agent->knows_crashes = port->crashed != 0;
    crashed = agent->knows_crashes && port->crashed(port->context);
    if (!crashed && restore_state(agent)) {
        start_after_sleep(agent);
    } else {
        start_after_reset(agent, crashed);
        erase_dropped_images(agent);
    }
    slots_retain(agent);
    if (slots_code(port) != 0 && slots_code(port)->agent != 0) {
#ifdef __GNUC__ /* TFLM's interface builds only with gcc or clang */
        __atomic_thread_fence(__ATOMIC_RELEASE); /* a thread that finds the agent must see all of its state */
#endif
        *slots_code(port)->agent = agent;
    }
}

void slots_tick(struct tinymlaas_agent *agent)
{
    uint32_t now = read_clock(agent);
    uint8_t verdict = agent->verdict;

    if (agent->trial) {
        if (verdict == PASSED) {
            agent->test.has_verified_active &= !is_check_due(agent, now);
            activate(agent);
        } else if (verdict == FAILED) {
            report_fault_and_save(agent, TINYMLAAS_FAILED_SELFTEST, slots_image(agent, agent->receiving)->version);
        }
    } else if (is_check_due(agent, now)) {
        agent->checked_at = now;
        slots_check(agent);
    } else if (agent->suspension != 0 && agent->decision != TINYMLAAS_REJECTED) {
        if (is_suspension_over(agent, now)) {
            resume_module(agent);
        }
    } else if ((agent->flags & ON_TRIAL) != 0) {
        follow_trial(agent);
    } else if (agent->comparing && has_compared_enough(agent)) {
        agent->comparing = false;
        agent->changed = true;
        (void)save_state(agent);
    }
    erase_dropped_images(agent);
}

void slots_counters(const struct tinymlaas_agent *agent, struct tinymlaas_counters *counters)
{
    lock(agent);
    *counters = agent->counters;
    unlock(agent);
    counters->crashes = agent->knows_crashes ? counters->crashes : 0; /* the device may only have slept */
    if (agent->suspension != 0) {
        memset(counters, 0, sizeof *counters);
    }
}

uint32_t slots_report(const struct tinymlaas_agent *agent, struct slots_report *report)
{
    _Static_assert(sizeof *report == 300, "no compiler pads a report");
    report->phase = slots_phase(agent);
    report->has_former = agent->former != 0;
    report->fault = slots_fault(agent, &report->fault_version);
    report->result = agent->result;
    report->floor = agent->floor;
    report->scaled = slots_scaled(agent);
    report->keys_version = keys_version(agent);
    slots_counters(agent, &report->counters);
    lock(agent);
    report->comparison = agent->comparison;
    unlock(agent);
    report->comparison.state |= agent->comparing;
    return report->comparison.former != 0 ? sizeof *report : offsetof(struct slots_report, comparison);
}
