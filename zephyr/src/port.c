/* The agent's port to Zephyr, and the thread that starts the agent and supervises self-tests and trials. */
#include <zephyr/cache.h>
#include <zephyr/fatal.h>
#include <zephyr/init.h>
#include <zephyr/logging/log.h>
#include <zephyr/logging/log_ctrl.h>
#include <zephyr/random/random.h>
#include <zephyr/sys/reboot.h>
#include <zephyr/version.h>
#ifdef CONFIG_TINYMLAAS_LWM2M
#include <zephyr/net/lwm2m.h>
#endif

#include "firmware_crypto.h"
#include "parts.h"
#include "slots.h"
#include "trusted_keys.h"

#ifdef TINYMLAAS_WEIGHTS_ONLY
#include "tinymlaas_code.h"

BUILD_ASSERT(CONFIG_TINYMLAAS_ARENA_SIZE >= TINYMLAAS_CODE_MIN_ARENA_BYTES,
             "CONFIG_TINYMLAAS_ARENA_SIZE is too small for the updatable module: see its tinymlaas_code.h");
#endif

LOG_MODULE_REGISTER(tinymlaas, CONFIG_TINYMLAAS_LOG_LEVEL);

/* What the firmware is compiled for, and not what the chip has: an FPU that Zephyr leaves off would fault. */
#if defined(CONFIG_NATIVE_LIBRARY) || (defined(__ARM_FP) && (__ARM_FP & 8) != 0)
#define FPU_KIND 2
#elif defined(__ARM_FP) || defined(__riscv_flen)
#define FPU_KIND 1
#else
#define FPU_KIND 0
#endif

#if FPU_KIND == 0
#define FLOAT_ABI 0
#elif defined(CONFIG_FP_SOFTABI)
#define FLOAT_ABI 1
#else
#define FLOAT_ABI 2
#endif

#ifdef __ARM_FEATURE_MVE
#define MVE_KIND ((__ARM_FEATURE_MVE & 2) != 0 ? 2 : 1)
#else
#define MVE_KIND 0
#endif

#ifdef __ARM_FEATURE_DSP
#define HAS_DSP 1
#else
#define HAS_DSP 0
#endif

/* The LwM2M engine's own priority. Neither thread then interrupts the other inside Mbed TLS, which has no locks. */
#if defined(CONFIG_NET_TC_THREAD_COOPERATIVE) || !defined(CONFIG_PREEMPT_ENABLED)
#define PRIORITY K_PRIO_COOP(CONFIG_NUM_COOP_PRIORITIES - 1)
#else
#define PRIORITY K_PRIO_PREEMPT(CONFIG_NUM_PREEMPT_PRIORITIES - 1)
#endif

enum { TRIAL_TICK_SECONDS = 1, IDLE_TICK_SECONDS = 10 };

static struct k_spinlock spinlock;
static k_spinlock_key_t spinlock_key;
static K_SEM_DEFINE(started, 0, 1);
static K_SEM_DEFINE(woken, 0, 1);

static void lock(void *context)
{
    ARG_UNUSED(context);
    spinlock_key = k_spin_lock(&spinlock);
}

static void unlock(void *context)
{
    ARG_UNUSED(context);
    k_spin_unlock(&spinlock, spinlock_key);
}

static uint32_t seconds(void *context)
{
    ARG_UNUSED(context);
    return k_uptime_seconds();
}

static uint32_t microseconds(void *context)
{
    ARG_UNUSED(context);
    return (uint32_t)k_ticks_to_us_floor64(k_uptime_ticks());
}

/* It only labels series of counts, so a firmware without a network need not have a generator. */
static uint32_t random_number(void *context)
{
    ARG_UNUSED(context);
#ifdef CONFIG_TINYMLAAS_LWM2M
    return sys_rand32_get();
#else
    return k_cycle_get_32();
#endif
}

static __noinit struct tinymlaas_retained retained;
static __noinit struct tinymlaas_retained_comparison retained_comparison;
static __noinit struct tinymlaas_retained_reports retained_reports;

/* After a fault the device restarts by software, so no register tells of it. This mark does. */
enum { FAULT_MARK = 0x4641554c };
static __noinit uint32_t fault_mark;
static bool has_faulted, (*application_crashed)(void *context);

static bool crashed(void *context)
{
    return application_crashed(context) || has_faulted;
}

static struct tinymlaas_port port = {
    .random = random_number,
    .retained = &retained,
    .retained_comparison = &retained_comparison,
    .retained_reports = &retained_reports,
    .seconds = seconds,
    .microseconds = microseconds,
    .hash = tinymlaas_hash,
    .keys = TINYMLAAS_KEYS,
    .verify_with = tinymlaas_verify,
    .lock = lock,
    .unlock = unlock,
    .board = CONFIG_BOARD,
    .core = TINYMLAAS_CORE,
    .system = "Zephyr " KERNEL_VERSION_STRING,
    .fpu = FPU_KIND,
    .mve = MVE_KIND,
    .dsp = HAS_DSP,
    .float_abi = FLOAT_ABI,
    .arena_bytes = CONFIG_TINYMLAAS_ARENA_SIZE,
    .interface = CONFIG_TINYMLAAS_INTERFACE,
    .trial_inferences = CONFIG_TINYMLAAS_TRIAL_INFERENCES,
    .compared_inferences =
        CONFIG_TINYMLAAS_COMPARED_INFERENCES != 0 ? CONFIG_TINYMLAAS_COMPARED_INFERENCES : TINYMLAAS_NO_COMPARISON,
#ifdef TINYMLAAS_WEIGHTS_ONLY
    .code = &TINYMLAAS_CODE,
#endif
};

struct tinymlaas_agent tinymlaas_zephyr_agent;

__weak void tinymlaas_zephyr_configure(struct tinymlaas_port *configured)
{
    ARG_UNUSED(configured);
}

__weak void tinymlaas_zephyr_on_news(void)
{
}

#ifdef CONFIG_TINYMLAAS_LWM2M

/* The engine holds the registry's lock during its callbacks, so that lock keeps the agent to one thread at a time. */
#define lock_agent lwm2m_registry_lock
#define unlock_agent lwm2m_registry_unlock

#else

static K_MUTEX_DEFINE(agent_mutex);

#define lock_agent() (void)k_mutex_lock(&agent_mutex, K_FOREVER)
#define unlock_agent() (void)k_mutex_unlock(&agent_mutex)
#define tinymlaas_engine_register() true
#define tinymlaas_engine_report()

#endif

void tinymlaas_zephyr_lock(void)
{
    lock_agent();
}

void tinymlaas_zephyr_unlock(void)
{
    unlock_agent();
    tinymlaas_supervisor_wake(); /* a self-test may be due */
}

void tinymlaas_zephyr_status(struct tinymlaas_status *status)
{
    lock_agent();
    tinymlaas_updater_status(&tinymlaas_zephyr_agent, status);
    unlock_agent();
}

void tinymlaas_supervisor_wake(void)
{
    k_sem_give(&woken);
}

static void log_status(void)
{
    struct tinymlaas_status status;

    tinymlaas_zephyr_status(&status);
    if (status.fault != TINYMLAAS_NO_FAULT) {
        LOG_WRN("model %u was given up with fault %d (enum tinymlaas_fault)", status.fault_version, status.fault);
    }
    if (status.version == 0) {
        LOG_INF("no model is active");
    } else if (slots_code(&port) != NULL && status.version == TINYMLAAS_LINKED) {
        LOG_INF("the linked weights are active");
    } else {
        LOG_INF("model %u is active%s", status.version, status.on_trial ? ", on trial" : "");
    }
}

static bool start_agent(void)
{
    if (!tinymlaas_partitions_open(&port)) { /* the firmware still runs, with its linked weights or no model */
        tinymlaas_zephyr_agent.port = &port;
        tinymlaas_zephyr_agent.active = slots_code(&port) != NULL ? SLOT_LINKED : SLOT_NONE;
        return false;
    }
    tinymlaas_zephyr_configure(&port);
    has_faulted = fault_mark == FAULT_MARK;
    fault_mark = 0;
    if (port.crashed != NULL) { /* alone, the mark would make a watchdog's reset look harmless */
        application_crashed = port.crashed;
        port.crashed = crashed;
    }
    tinymlaas_updater_start(&tinymlaas_zephyr_agent, &port);
    /* The server reads everything at the registration, but a device that has only slept may send nothing unless told. */
    if (tinymlaas_updater_tick(&tinymlaas_zephyr_agent) && port.retained_state != NULL) {
        tinymlaas_zephyr_on_news();
    }
    log_status();
    return tinymlaas_engine_register();
}

/* This is no service of the engine, which is paused while the network is down: a trial must end there too. */
static void supervise(void *first, void *second, void *third)
{
    bool usable = start_agent();

    k_sem_give(&started);
    while (usable) {
        bool is_settled = slots_phase(&tinymlaas_zephyr_agent) == 0, has_news;

        (void)k_sem_take(&woken, K_SECONDS(is_settled ? IDLE_TICK_SECONDS : TRIAL_TICK_SECONDS));
        lock_agent();
        has_news = tinymlaas_updater_tick(&tinymlaas_zephyr_agent);
        unlock_agent();
        if (has_news) {
            log_status();
            tinymlaas_engine_report();
            tinymlaas_zephyr_on_news();
        }
    }
}

/* The agent starts in its own thread, because the main stack may be too small to verify a signature. */
static int start(void)
{
    static K_THREAD_STACK_DEFINE(stack, CONFIG_TINYMLAAS_STACK_SIZE);
    static struct k_thread thread;

    k_thread_create(&thread, stack, K_THREAD_STACK_SIZEOF(stack), supervise, NULL, NULL, NULL, PRIORITY, 0, K_NO_WAIT);
    (void)k_thread_name_set(&thread, "tinymlaas");
    return k_sem_take(&started, K_FOREVER);
}

SYS_INIT(start, APPLICATION, CONFIG_APPLICATION_INIT_PRIORITY); /* after the engine has its own objects */

/* Zephyr halts after a fault, but a model that crashes is only given up after resets. This replaces the kernel's weak
 * handler, which is linked later, and gives way to a handler of the application. */
__weak void k_sys_fatal_error_handler(unsigned int reason, const struct arch_esf *registers)
{
    ARG_UNUSED(registers);
    fault_mark = FAULT_MARK;
    (void)sys_cache_data_flush_range(&fault_mark, sizeof fault_mark);
    LOG_PANIC();
    /* During a pause or suspension, the fault may be an assertion on tinymlaas_begin. A restart ends both. */
    if (slots_phase(&tinymlaas_zephyr_agent) != 0 || tinymlaas_zephyr_agent.suspension != 0) {
        LOG_ERR("restarting, because a new model may have caused the fault");
        sys_reboot(SYS_REBOOT_COLD);
    }
    LOG_ERR("Halting system");
    k_fatal_halt(reason);
}
