/* Simulates devices on this machine: each is an agent with a socket and a file as flash, and runs inferences.
 *
 *     simulator FOLDER KEY ADDRESS PORT COUNT FIRST LOSS LIFETIME
 *
 * KEY is the trusted public key, x and y in hexadecimal; LOSS the share of datagrams that are lost each way, in
 * thousandths. They are called sim-FIRST, sim-FIRST+1, …. A line on stdout says when a device's module changes.
 * Also an example of a port: all that a firmware needs is here. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "agent.h"
#include "p256.h"
#include "sha256.h"

enum { SLOT_BYTES = 1 << 19, PAGE_BYTES = 4096, FLASH_BYTES = 2 * (SLOT_BYTES + PAGE_BYTES), ARENA_BYTES = 1 << 18 };

struct device {
    struct tinymlaas_agent agent;
    struct tinymlaas_port port;
    uint8_t *flash;
    char name[24];
    int socket;
    uint32_t due, version;
};

static uint8_t key[64], arena[ARENA_BYTES] __attribute__((aligned(64)));
static uint32_t loss;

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
    /* What was never written of a slot stays a hole in its file: the agent reads only what it wrote there. */
    const struct tinymlaas_image *image = (const void *)at;
    uint32_t used = bytes == SLOT_BYTES && image->bytes < bytes ? image->bytes : bytes;

    memset(device->flash + (at - device->flash), 0xff, used);
    return true;
}

static bool write_flash(void *context, const uint8_t *at, const uint8_t *data, uint32_t bytes)
{
    struct device *device = context;

    memcpy(device->flash + (at - device->flash), data, bytes);
    __builtin___clear_cache((char *)at, (char *)at + bytes);
    return true;
}

static void send_datagram(void *context, const uint8_t *datagram, uint32_t bytes)
{
    struct device *device = context;

    if (!is_lost() && send(device->socket, datagram, bytes, 0) < 0) {
        return; /* as good as lost: the server may be away */
    }
}

static uint32_t seconds(void *context)
{
    struct timespec now;

    (void)context;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint32_t)now.tv_sec;
}

static uint32_t number(void *context)
{
    (void)context;
    return chance();
}

static void hash(void *context, const void *first, uint32_t first_bytes, const void *second, uint32_t second_bytes,
                 uint8_t digest[32])
{
    struct tinymlaas_sha256 state;

    (void)context;
    tinymlaas_sha256_begin(&state);
    tinymlaas_sha256_add(&state, first, first_bytes);
    tinymlaas_sha256_add(&state, second, second_bytes);
    tinymlaas_sha256_end(&state, digest);
}

static bool verify(void *context, const uint8_t digest[32], const uint8_t signature[64])
{
    (void)context;
    return tinymlaas_p256_verify(key, digest, signature);
}

/* Runs the module on zeros, and says so when it is another than before. */
static void infer(struct device *device)
{
    struct tinymlaas_inference inference = {.agent = &device->agent, .arena = arena, .arena_bytes = ARENA_BYTES};
    uint32_t version = 0;

    if (tinymlaas_begin(&inference)) {
        const struct tinymlaas_image *image = inference.image;
        for (uint32_t i = 0; i < image->inputs; i++) {
            memset(tinymlaas_input(&inference, i), 0, tinymlaas_tensors(image)[i].bytes);
        }
        if (tinymlaas_run(&inference) == 0) {
            version = image->version;
        }
        tinymlaas_end(&inference);
    }
    if (version != device->version) {
        device->version = version;
        printf(version != 0 ? "%s runs version %u\n" : "%s runs no module\n", device->name, version);
        fflush(stdout);
    }
}

static void fail(const char *what)
{
    fprintf(stderr, "%s: %s\n", what, strerror(errno));
    exit(1);
}

static void begin(struct device *device, const char *folder, const struct sockaddr *server, socklen_t bytes,
                  uint32_t name, uint32_t lifetime)
{
    char path[4096];
    int file;

    snprintf(device->name, sizeof device->name, "sim-%u", name);
    snprintf(path, sizeof path, "%s/%s", folder, device->name);
    file = open(path, O_RDWR | O_CREAT, 0600);
    if (file < 0 || ftruncate(file, FLASH_BYTES) != 0) {
        fail(path);
    }
    device->flash = mmap(0, FLASH_BYTES, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_SHARED, file, 0);
    if (device->flash == MAP_FAILED) {
        fail("mmap");
    }
    madvise(device->flash, FLASH_BYTES, MADV_RANDOM);
    close(file);
    device->socket = socket(server->sa_family, SOCK_DGRAM | SOCK_NONBLOCK, 0);
    if (device->socket < 0 || connect(device->socket, server, bytes) != 0) {
        fail("socket");
    }
    device->port = (struct tinymlaas_port){
        .context = device,
        .slots = {device->flash, device->flash + SLOT_BYTES},
        .slot_bytes = SLOT_BYTES,
        .journal = device->flash + 2 * SLOT_BYTES,
        .page_bytes = PAGE_BYTES,
        .write_bytes = 16,
        .erase = erase,
        .write = write_flash,
        .send = send_datagram,
        .seconds = seconds,
        .random = number,
        .hash = hash,
        .verify = verify,
        .endpoint = device->name,
        .lifetime = lifetime,
        .maker = "tinymlaas",
        .model = "simulator",
        .serial = device->name,
        .firmware = "1",
        .board = "host",
        .core = "host",
        .fpu = 2,
        .float_abi = 2,
        .arena_bytes = ARENA_BYTES,
    };
    tinymlaas_agent_start(&device->agent, &device->port);
}

int main(int count, char **arguments)
{
    struct sockaddr_in6 six = {.sin6_family = AF_INET6};
    struct sockaddr_in four = {.sin_family = AF_INET};
    bool old = count == 9 && inet_pton(AF_INET, arguments[3], &four.sin_addr) == 1;
    uint32_t devices, first, lifetime;
    struct device *all;
    struct pollfd *lines;
    struct rlimit files;

    if (count != 9 || strlen(arguments[2]) != 128 ||
        (!old && inet_pton(AF_INET6, arguments[3], &six.sin6_addr) != 1)) {
        fprintf(stderr, "usage: simulator FOLDER KEY ADDRESS PORT COUNT FIRST LOSS LIFETIME\n");
        return 2;
    }
    for (int i = 0; i < 64; i++) {
        char digits[3] = {arguments[2][2 * i], arguments[2][2 * i + 1]};
        key[i] = (uint8_t)strtoul(digits, 0, 16);
    }
    four.sin_port = six.sin6_port = htons((uint16_t)atoi(arguments[4]));
    devices = (uint32_t)atoi(arguments[5]);
    first = (uint32_t)atoi(arguments[6]);
    loss = (uint32_t)atoi(arguments[7]);
    lifetime = (uint32_t)atoi(arguments[8]);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) { /* a socket each, and 1,024 is the usual soft limit */
        files.rlim_cur = files.rlim_max;
        setrlimit(RLIMIT_NOFILE, &files);
    }
    all = calloc(devices, sizeof *all);
    lines = calloc(devices, sizeof *lines);
    if (all == 0 || lines == 0) {
        fail("memory");
    }
    for (uint32_t i = 0; i < devices; i++) {
        const struct sockaddr *server = old ? (struct sockaddr *)&four : (struct sockaddr *)&six;
        begin(all + i, arguments[1], server, old ? sizeof four : sizeof six, first + i, lifetime);
        lines[i] = (struct pollfd){.fd = all[i].socket, .events = POLLIN};
        all[i].due = seconds(0) + i / 200; /* not all at once */
    }
    for (;;) {
        if (poll(lines, devices, 200) < 0 && errno != EINTR) {
            fail("poll");
        }
        for (uint32_t i = 0; i < devices; i++) {
            struct device *device = all + i;
            uint8_t datagram[2048];
            ssize_t bytes;
            bool heard = false;
            while (lines[i].revents != 0 && (bytes = recv(device->socket, datagram, sizeof datagram, 0)) > 0) {
                if (!is_lost()) {
                    tinymlaas_agent_receive(&device->agent, datagram, (uint32_t)bytes);
                    heard = true;
                }
            }
            if (heard || (int32_t)(seconds(0) - device->due) >= 0) {
                bool testing = device->agent.trial;
                if (testing) {
                    infer(device);
                }
                device->due = seconds(0) + tinymlaas_agent_tick(&device->agent);
                if (testing || !heard || device->agent.active > 1) { /* not after each block of a package */
                    infer(device);
                }
            }
        }
    }
}
