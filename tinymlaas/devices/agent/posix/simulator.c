/* Simulates devices on this machine: each is an agent with a socket and a file as flash, and runs inferences.
 *
 *     simulator FOLDER KEY ADDRESS PORT COUNT FIRST LOSS LIFETIME [SWITCH=VALUE…]
 *
 * KEY is the trusted public key, x and y in hexadecimal; LOSS the share of datagrams that are lost each way, in
 * thousandths. They are called sim-FIRST, sim-FIRST+1, …. A line on stdout says when a device's module changes.
 * The switches are the fields of `SimulatedFleet` in simulation.py. Also an example of a port: all that a firmware needs is here. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#include "agent.h"
#include "firmware_crypto.h"
#include "sha256.h"

#ifdef TINYMLAAS_WEIGHTS_ONLY
#include "tinymlaas_code.h"
enum { FLASH_ACCESS = PROT_READ | PROT_WRITE };
#else
enum { FLASH_ACCESS = PROT_READ | PROT_WRITE | PROT_EXEC };
#endif

enum { SLOT_BYTES = 1 << 19, PAGE_BYTES = 4096, FLASH_BYTES = 2 * (SLOT_BYTES + PAGE_BYTES), ARENA_BYTES = 1 << 18 };
enum { FIRMWARE_BYTES = 4 << 20, AWAKE_SECONDS = 5, WATCHDOG_SECONDS = 10, MOST_SENSORS = 8, BURST = 10 };

/* What a device keeps over a reset besides slots and journal; it follows them in the file. */
struct kept {
    volatile bool inferring; /* still set at a start, it is what a register of reset causes would say */
    uint8_t firmware_result;
    char firmware[32];
};

struct device {
    struct tinymlaas_agent agent;
    struct tinymlaas_port port;
    struct tinymlaas_retained retained;
    struct tinymlaas_retained_comparison retained_comparison;
    struct tinymlaas_sha256 download;
    uint8_t head[32]; /* of the firmware that is downloaded */
    uint8_t *flash;
    struct kept *kept;
    struct pollfd *line;
    char name[24], next_firmware[32];
    bool resetting;
    uint32_t due, version, sent_at, reset_at, rebind_at;
};

static struct {
    uint32_t restart, crash_on, reset_every, rebind_every, sleeps, stack_bytes, trial_inferences, noise;
    uint32_t bad_firmware, commands;
    uint32_t keys_version;
    bool has_root;
    const char *interface;
    struct tinymlaas_sensor sensors[MOST_SENSORS];
    uint8_t sensor_count;
} switches;

static uint8_t key[64], root[64], arena[ARENA_BYTES] __attribute__((aligned(64)));
static uint32_t loss;
static struct sockaddr_storage server;
static socklen_t server_bytes;
static sigjmp_buf crash;
static volatile sig_atomic_t inferring, watched;

static uint32_t chance(void)
{
    static uint32_t state;

    if (state == 0 && getrandom(&state, sizeof state, 0) != sizeof state) {
        state = (uint32_t)time(0);
    }
    state = state * 1664525u + 1013904223u;
    return state >> 8;
}

static bool is_lost(void)
{
    return chance() % 1000 < loss;
}

static bool erase(void *context, const uint8_t *at, uint32_t bytes)
{
    struct device *device = context;

    memset(device->flash + (at - device->flash), 0xff, bytes);
    return true;
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    struct device *device = context;

    memcpy(device->flash + (at - device->flash), data, bytes);
    __builtin___clear_cache((char *)at, (char *)at + bytes);
    return true;
}

static uint32_t seconds(void *context)
{
    struct timespec now;

    (void)context;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint32_t)now.tv_sec;
}

/* Of the processor's time, so that a busy machine does not make a module look slow. */
static uint32_t microseconds(void *context)
{
    struct timespec now;

    (void)context;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return (uint32_t)now.tv_sec * 1000000u + (uint32_t)(now.tv_nsec / 1000);
}

static void send_datagram(void *context, const uint8_t *datagram, uint32_t bytes)
{
    struct device *device = context;

    device->sent_at = seconds(0);
    if (!is_lost() && send(device->line->fd, datagram, bytes, 0) < 0) {
        return; /* as good as lost: the server may be away */
    }
}

static uint32_t number(void *context)
{
    (void)context;
    return chance();
}

static bool crashed(void *context)
{
    struct device *device = context;
    bool was = device->kept->inferring;

    device->kept->inferring = false;
    return was;
}

static void reboot(void *context)
{
    ((struct device *)context)->resetting = true;
}

static int32_t read_sensor(void *context, uint32_t axis)
{
    (void)context;
    return (int32_t)(20000 + 1000 * axis + chance() % 1000);
}

static uint32_t number_at(const uint8_t *at, uint32_t bytes)
{
    uint32_t value = 0;

    memcpy(&value, at, bytes);
    return value;
}

/* An updater that keeps of an image only its name: the version in MCUboot's header (its design document, "Image
 * format"), or the beginning of its digest. */
static uint8_t firmware_write(void *context, uint32_t offset, const uint8_t *data, uint32_t bytes, bool last)
{
    struct device *device = context;
    const uint8_t *head = device->head;
    char *name = device->next_firmware;
    uint8_t digest[32];

    if (offset == 0) {
        tinymlaas_sha256_begin(&device->download);
        memset(device->head, 0, sizeof device->head);
    }
    if (offset + bytes > FIRMWARE_BYTES) {
        return 2;
    }
    for (uint32_t i = 0; i < bytes && offset + i < sizeof device->head; i++) {
        device->head[offset + i] = data[i];
    }
    tinymlaas_sha256_add(&device->download, data, bytes);
    if (last && number_at(head, 4) == 0x96f3b83du) {
        if ((uint64_t)number_at(head + 8, 2) + number_at(head + 12, 4) > offset + bytes) {
            return 5;
        }
        snprintf(name, sizeof device->next_firmware, number_at(head + 24, 4) != 0 ? "%u.%u.%u+%u" : "%u.%u.%u",
                 head[20], head[21], number_at(head + 22, 2), number_at(head + 24, 4));
    } else if (last) {
        tinymlaas_sha256_end(&device->download, digest);
        snprintf(name, sizeof device->next_firmware, "%02x%02x%02x%02x", digest[0], digest[1], digest[2], digest[3]);
    }
    return 0;
}

static uint8_t firmware_apply(void *context)
{
    struct device *device = context;

    device->kept->firmware_result = switches.bad_firmware ? 8 : 1;
    if (!switches.bad_firmware) {
        memcpy(device->kept->firmware, device->next_firmware, sizeof device->kept->firmware);
        printf("%s runs firmware %s\n", device->name, device->kept->firmware);
    }
    return 0;
}

static void firmware_update(void *context, uint8_t *state, uint8_t *result)
{
    *state = 0;
    *result = ((struct device *)context)->kept->firmware_result;
}

static void fill(const struct tinymlaas_tensor *tensor)
{
    uint8_t *at = arena + tensor->offset;

    memset(at, 0, tensor->bytes);
    for (uint32_t i = 0; switches.noise && i < tensor->bytes; i++) {
        if (tensor->type == TINYMLAAS_FLOAT32 && i % 4 == 0) {
            float number = (float)(chance() % 2001) / 1000.0f - 1.0f;
            memcpy(at + i, &number, sizeof number);
        } else if (tensor->type >= TINYMLAAS_INT8 && tensor->type <= TINYMLAAS_INT16) { /* wider ones are indices */
            at[i] = (uint8_t)(chance() >> 8);
        }
    }
}

/* Runs the module once, and says so when it is another than before. */
static void infer(struct device *device)
{
    struct tinymlaas_inference inference = {.agent = &device->agent, .arena = arena, .arena_bytes = ARENA_BYTES};
    uint32_t version = 0;

    watched = false;
    inferring = device->kept->inferring = true;
    if (tinymlaas_begin(&inference)) {
        for (uint32_t i = 0; i < inference.image->inputs; i++) {
            fill(tinymlaas_tensors(inference.image) + i);
        }
        if (inference.version == switches.crash_on) {
            raise(SIGILL);
        }
        version = tinymlaas_run(&inference) == 0 ? inference.version : device->version;
        tinymlaas_end(&inference);
    }
    inferring = device->kept->inferring = false;
    if (version != device->version) {
        device->version = version;
#ifdef TINYMLAAS_WEIGHTS_ONLY
        if (version == TINYMLAAS_LINKED) {
            printf("%s runs its linked weights\n", device->name);
            return;
        }
#endif
        printf(version != 0 ? "%s runs version %u\n" : "%s runs no module\n", device->name, version);
    }
}

/* A fault in a module, or a module that never returns, resets its device or ends the simulator. */
static void on_signal(int number)
{
    if (number == SIGVTALRM && !(inferring && watched)) {
        watched = true;
    } else if (inferring && (switches.restart || switches.crash_on)) {
        inferring = false;
        siglongjmp(crash, 1);
    } else {
        signal(number, SIG_DFL);
        raise(number);
    }
}

static void catch_faults(void)
{
    static const int SIGNALS[] = {SIGILL, SIGSEGV, SIGBUS, SIGFPE, SIGTRAP, SIGVTALRM};
    static uint8_t stack[1 << 16];
    struct sigaction action = {.sa_handler = on_signal, .sa_flags = SA_ONSTACK | SA_NODEFER | SA_RESTART};

    sigaltstack(&(stack_t){.ss_sp = stack, .ss_size = sizeof stack}, 0);
    for (size_t i = 0; i < sizeof SIGNALS / sizeof *SIGNALS; i++) {
        sigaction(SIGNALS[i], &action, 0);
    }
    setitimer(ITIMER_VIRTUAL, &(struct itimerval){{WATCHDOG_SECONDS, 0}, {WATCHDOG_SECONDS, 0}}, 0);
}

static void fail(const char *what)
{
    fprintf(stderr, "%s: %s\n", what, strerror(errno));
    exit(1);
}

/* Gives a device a new socket, as a NAT gives it a new port. */
static void rebind(struct device *device)
{
    int made = socket(server.ss_family, SOCK_DGRAM | SOCK_NONBLOCK, 0);

    if (made < 0 || connect(made, (struct sockaddr *)&server, server_bytes) != 0) {
        fail("socket");
    }
    if (device->line->fd >= 0) {
        close(device->line->fd);
    }
    *device->line = (struct pollfd){.fd = made, .events = POLLIN};
}

static void begin(struct device *device, const char *folder, uint32_t name, uint32_t lifetime)
{
    char path[4096];
    int file;

    snprintf(device->name, sizeof device->name, "sim-%u", name);
    snprintf(path, sizeof path, "%s/%s", folder, device->name);
    file = open(path, O_RDWR | O_CREAT, 0600);
    if (file < 0 || ftruncate(file, FLASH_BYTES + sizeof *device->kept) != 0) {
        fail(path);
    }
    device->flash = mmap(0, FLASH_BYTES + sizeof *device->kept, FLASH_ACCESS, MAP_SHARED, file, 0);
    if (device->flash == MAP_FAILED) {
        fail("mmap");
    }
    madvise(device->flash, FLASH_BYTES + sizeof *device->kept, MADV_RANDOM);
    close(file);
    device->kept = (struct kept *)(device->flash + FLASH_BYTES);
    if (device->kept->firmware[0] == 0) {
        device->kept->firmware[0] = '1';
    }
    device->line->fd = -1;
    rebind(device);
    device->port = (struct tinymlaas_port){
        .context = device,
        .slots = {device->flash, device->flash + SLOT_BYTES},
        .slot_bytes = SLOT_BYTES,
        .journal = device->flash + 2 * SLOT_BYTES,
        .page_bytes = PAGE_BYTES,
        .write_bytes = 16,
        .erase_bytes = PAGE_BYTES,
        .erase = erase,
        .write = write_flash,
        .send = send_datagram,
        .seconds = seconds,
        .random = number,
        .hash = tinymlaas_hash,
        .keys = {(const uint8_t(*)[64])&key, switches.has_root ? root : 0, 1, switches.keys_version},
        .verify_with = tinymlaas_verify,
        .endpoint = device->name,
        .lifetime = lifetime,
        .sleeps = switches.sleeps,
        .maker = "tinymlaas",
        .model = "simulator",
        .serial = device->name,
        .firmware = device->kept->firmware,
        .board = "host",
        .core = "host",
        .fpu = 2,
        .float_abi = 2,
        .arena_bytes = ARENA_BYTES,
        .reboot = reboot,
        .check_seconds = 300 + chance() % 300,
        .interface = switches.interface,
        .stack_bytes = switches.stack_bytes,
        .trial_inferences = (uint16_t)switches.trial_inferences,
        .crashed = crashed,
        .microseconds = microseconds,
        .sensors = switches.sensors,
        .sensor_count = switches.sensor_count,
        .firmware_update = firmware_update,
        .firmware_write = firmware_write,
        .firmware_apply = firmware_apply,
        .retained = &device->retained,
        .retained_comparison = &device->retained_comparison,
    };
#ifdef TINYMLAAS_WEIGHTS_ONLY
    device->port.code = &TINYMLAAS_CODE;
    device->port.core = TINYMLAAS_CODE.linked->core;
#endif
    tinymlaas_agent_start(&device->agent, &device->port);
}

/* Whether it is time for what happens every so many seconds on average. */
static bool is_time(uint32_t *at, uint32_t every, uint32_t now)
{
    bool due = *at != 0 && now >= *at;

    if (every != 0 && (due || *at == 0)) {
        *at = now + 1 + chance() % (2 * every - 1);
    }
    return due;
}

static void step(struct device *device, uint32_t now)
{
    struct tinymlaas_agent *agent = &device->agent;
    bool due = (int32_t)(now - device->due) >= 0, has_datagram = false;
    uint8_t datagram[2048];
    ssize_t bytes;

    while (device->line->revents != 0 && (bytes = recv(device->line->fd, datagram, sizeof datagram, 0)) > 0) {
        if (!is_lost() && !(switches.sleeps && seconds(0) - device->sent_at > AWAKE_SECONDS)) {
            tinymlaas_agent_receive(agent, datagram, (uint32_t)bytes);
            has_datagram = true;
        }
    }
    if (!due && !has_datagram) {
        return;
    }
    device->due = due ? now + 1 : device->due;
    if (agent->trial) { /* the self-test, and a trial that nobody has to wait for */
        do {
            infer(device);
            (void)tinymlaas_agent_tick(agent);
        } while (agent->trial && agent->test.arena != 0);
        for (uint32_t i = 0; i < BURST; i++) {
            infer(device);
        }
    } else if (due) {
        infer(device);
    }
    (void)tinymlaas_agent_tick(agent);
    device->resetting |= is_time(&device->reset_at, switches.reset_every, now);
    if (is_time(&device->rebind_at, switches.rebind_every, now)) {
        rebind(device);
    }
}

static void live(struct device *device, uint32_t now)
{
    if (device->resetting) {
        device->resetting = false;
        tinymlaas_agent_start(&device->agent, &device->port);
    }
    if (sigsetjmp(crash, 0) == 0) {
        step(device, now);
    } else {
        printf("%s has crashed\n", device->name);
        device->resetting = true;
    }
}

/* Does what a line such as "sim-3 reset" says. */
static void obey(const char *line, struct device *all, uint32_t devices, uint32_t first)
{
    uint32_t name;
    char word[16];
    struct device *device = sscanf(line, "sim-%u %15s", &name, word) == 2 && name - first < devices ? all + (name - first) : 0;

    if (device != 0 && strcmp(word, "reset") == 0) {
        device->resetting = true;
    } else if (device != 0 && strcmp(word, "rebind") == 0) {
        rebind(device);
    } else if (device != 0 && strcmp(word, "confirm") == 0) {
        tinymlaas_confirm(&(struct tinymlaas_inference){.agent = &device->agent, .version = device->version});
    } else if (device != 0 && strcmp(word, "flip") == 0) {
        if (device->agent.active < 2) {
            device->flash[device->agent.active * SLOT_BYTES + sizeof(struct tinymlaas_image)] ^= 1;
        }
        device->resetting = true;
    } else {
        printf("write a device's name and one of reset, flip, rebind, confirm\n");
    }
}

static void read_commands(struct pollfd *input, struct device *all, uint32_t devices, uint32_t first)
{
    static char line[80];
    static size_t used;
    char text[4096];
    ssize_t bytes = read(input->fd, text, sizeof text);

    input->fd = bytes > 0 ? input->fd : -1;
    for (ssize_t i = 0; i < bytes; i++) {
        if (text[i] == '\n') {
            line[used] = 0;
            used = 0;
            obey(line, all, devices, first);
        } else if (used < sizeof line - 1) {
            line[used++] = text[i];
        }
    }
}

static void read_key(uint8_t to[64], const char *hexadecimal)
{
    for (int i = 0; i < 64; i++) {
        char digits[3] = {hexadecimal[2 * i], hexadecimal[2 * i + 1]};
        to[i] = (uint8_t)strtoul(digits, 0, 16);
    }
}

static bool set_switch(const char *word)
{
#define SWITCH(name) {#name "=", &switches.name}
    static const struct {
        const char *name;
        uint32_t *value;
    } NUMBERS[] = {
        SWITCH(restart), SWITCH(crash_on),    SWITCH(reset_every),      SWITCH(rebind_every), SWITCH(sleeps),
        SWITCH(noise),   SWITCH(stack_bytes), SWITCH(trial_inferences), SWITCH(bad_firmware), SWITCH(commands),
        SWITCH(keys_version),
    };

    for (size_t i = 0; i < sizeof NUMBERS / sizeof *NUMBERS; i++) {
        if (strncmp(word, NUMBERS[i].name, strlen(NUMBERS[i].name)) == 0) {
            *NUMBERS[i].value = (uint32_t)strtoul(word + strlen(NUMBERS[i].name), 0, 10);
            return true;
        }
    }
    if (strncmp(word, "root=", 5) == 0 && strlen(word + 5) == 128) {
        read_key(root, word + 5);
        switches.has_root = true;
        return true;
    }
    if (strncmp(word, "interface=", 10) == 0) {
        switches.interface = word + 10;
        return true;
    }
    if (strncmp(word, "sensor=", 7) == 0 && switches.sensor_count < MOST_SENSORS) {
        switches.sensors[switches.sensor_count++] = (struct tinymlaas_sensor){(uint16_t)atoi(word + 7), "", read_sensor};
        return true;
    }
    return false;
}

static bool set_server(const char *address, uint16_t port)
{
    struct sockaddr_in four = {.sin_family = AF_INET, .sin_port = htons(port)};
    struct sockaddr_in6 six = {.sin6_family = AF_INET6, .sin6_port = htons(port)};

    if (inet_pton(AF_INET, address, &four.sin_addr) == 1) {
        memcpy(&server, &four, server_bytes = sizeof four);
    } else if (inet_pton(AF_INET6, address, &six.sin6_addr) == 1) {
        memcpy(&server, &six, server_bytes = sizeof six);
    }
    return server_bytes != 0;
}

int main(int count, char **arguments)
{
    bool right = count >= 9 && strlen(arguments[2]) == 128 && set_server(arguments[3], (uint16_t)atoi(arguments[4]));
    uint32_t devices, first;
    struct device *all;
    struct pollfd *lines;
    struct rlimit files;

    for (int i = 9; i < count; i++) {
        right = right && set_switch(arguments[i]);
    }
    if (!right) {
        fprintf(stderr, "usage: simulator FOLDER KEY ADDRESS PORT COUNT FIRST LOSS LIFETIME [SWITCH=VALUE...]\n");
        return 2;
    }
    read_key(key, arguments[2]);
    devices = (uint32_t)atoi(arguments[5]);
    first = (uint32_t)atoi(arguments[6]);
    loss = (uint32_t)atoi(arguments[7]);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    setvbuf(stdout, 0, _IOLBF, 0);
    catch_faults();
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) { /* a socket each, and 1,024 is the usual soft limit */
        files.rlim_cur = files.rlim_max;
        setrlimit(RLIMIT_NOFILE, &files);
    }
    all = calloc(devices, sizeof *all);
    lines = calloc(devices + 1, sizeof *lines);
    if (all == 0 || lines == 0) {
        fail("memory");
    }
    for (uint32_t i = 0; i < devices; i++) {
        all[i].line = lines + i;
        begin(all + i, arguments[1], first + i, (uint32_t)atoi(arguments[8]));
        all[i].due = seconds(0) + i / 200; /* not all at once */
    }
    lines[devices] = (struct pollfd){.fd = switches.commands ? STDIN_FILENO : -1, .events = POLLIN};
    for (;;) {
        uint32_t now;
        if (poll(lines, devices + 1, 200) < 0 && errno != EINTR) {
            fail("poll");
        }
        if (lines[devices].revents != 0) {
            read_commands(lines + devices, all, devices, first);
        }
        now = seconds(0);
        for (uint32_t i = 0; i < devices; i++) {
            live(all + i, now);
        }
    }
}
