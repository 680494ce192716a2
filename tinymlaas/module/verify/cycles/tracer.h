/* Traces the first calls of one function, in any simulator that reports blocks and accesses.
 *
 * Its settings are the numbers in "trace.in", which are hexadecimal:
 *   the number of calls; the function's address; the begin and end of its caller; the begin and
 *   end of the code and of the constants in flash; the begin and end of an arena in slow RAM, which
 *   may be empty; then the address of each layer's function.
 * Its text goes to "trace.out". For each call, what runs before the first layer and then each layer
 * has:
 *   "layer ADDRESS UNALIGNED" and five times SIZES counts (see FlashReads in contract/module/timing.py),
 *   and SIZES counts of the arena's lines that miss a cache;
 *   then "ADDRESS EXECUTED JUMPED" for each instruction. The last line is "end".
 *
 * It uses no C library but memset.
 */
#include <stddef.h>
#include <stdint.h>

/* The file that includes this one defines these, and MAX_INSTRUCTIONS: a longer inference is not
 * traced, as that could take it past the time limit. */
static void *zeroed(size_t count, size_t size);
static void write_text(const char *text);
static void end_trace(void);

enum { SIZES = 16, WIDTHS = 3, NARROWEST = 3, CODE_SHIFT = 5, ARENA_SHIFT = 5 };

struct range {
  uint32_t begin, end;
};

/* Fully associative first-in-first-out caches of all sizes at once: a line is present until as
 * many others were filled as the cache holds. So it hardly matters where the linker puts things. */
struct caches {
  uint32_t lines[SIZES], fills[SIZES], missed[SIZES];
  uint32_t (*filled_at)[SIZES];
  uint32_t last;
};

struct block {
  struct block *next_used;
  uint64_t executed, jumped;
  uint32_t end, count;
  uint32_t addresses[];
};

static enum { WAITING, TRACING, DONE } state;
static uint64_t instructions;
static uint32_t calls, entry, layer;
static struct range caller, code, constants, arena;
static uint8_t *is_layer; /* by offset in the code */
static struct caches code_caches, data_caches[WIDTHS], arena_caches;
static struct block *previous, *used;
static struct {
  uint64_t unaligned, loads, code_bytes[SIZES], jumps[SIZES], lines[WIDTHS][SIZES];
  uint64_t arena_accesses, arena_lines[SIZES];
} counts;

static uint32_t length(struct range range) { return range.end - range.begin; }

static int within(struct range range, uint32_t address) {
  return address - range.begin < length(range);
}

static void make_caches(struct caches *caches, uint32_t bytes, int shift) {
  for (int size = 0; size < SIZES; size++) {
    caches->lines[size] = size ? (4u << size) >> shift : 0;
    caches->fills[size] = caches->lines[size]; /* so that all begin empty */
  }
  caches->filled_at = zeroed((bytes >> shift) + 1, sizeof *caches->filled_at);
  caches->last = UINT32_MAX;
}

/* Sets `missed` to all ones for each size that lacks the line. Without branches, for vectors. */
static inline void read_line(struct caches *restrict caches, uint32_t line) {
  uint32_t *restrict filled_at = caches->filled_at[line];
  for (int size = 0; size < SIZES; size++) {
    const uint32_t age = caches->fills[size] - filled_at[size];
    const uint32_t missed = -(uint32_t)(age >= caches->lines[size]);
    caches->missed[size] = missed;
    caches->fills[size] -= missed;
    filled_at[size] += (age + 1) & missed;
  }
  caches->last = line;
}

static void fetch(uint32_t from, uint32_t to, int jumped) {
  uint32_t bytes[SIZES] = {0};
  while (from < to) {
    const uint32_t line = from >> CODE_SHIFT, next = (line + 1) << CODE_SHIFT;
    const uint32_t part = (next < to ? next : to) - from;
    if (jumped || line != code_caches.last) read_line(&code_caches, line);
    for (int size = 0; size < SIZES; size++) bytes[size] += part & code_caches.missed[size];
    if (jumped) {
      for (int size = 0; size < SIZES; size++) counts.jumps[size] += code_caches.missed[size] & 1;
    }
    jumped = 0;
    from = next;
  }
  for (int size = 0; size < SIZES; size++) counts.code_bytes[size] += bytes[size];
}

static void access_arena(uint32_t line) {
  counts.arena_accesses++;
  if (line == arena_caches.last) return;
  read_line(&arena_caches, line);
  for (int size = 0; size < SIZES; size++) counts.arena_lines[size] += arena_caches.missed[size] & 1;
}

static inline void trace_access(uint32_t address, int unaligned) {
  uint32_t offset;
  if (state != TRACING) return;
  counts.unaligned += unaligned;
  if (within(constants, address)) {
    offset = length(code) + address - constants.begin;
  } else if (within(code, address)) {
    offset = address - code.begin;
  } else {
    if (within(arena, address)) access_arena((address - arena.begin) >> ARENA_SHIFT);
    return;
  }
  counts.loads++;
  for (int width = 0; width < WIDTHS; width++) {
    struct caches *caches = &data_caches[width];
    const uint32_t line = offset >> (NARROWEST + width);
    if (line == caches->last) break;
    read_line(caches, line);
    for (int size = 0; size < SIZES; size++) counts.lines[width][size] += caches->missed[size] & 1;
  }
}

static void write_number(uint64_t number, char after) {
  char text[18], *at = text + sizeof text;
  *--at = 0;
  *--at = after;
  do {
    *--at = "0123456789abcdef"[number & 15];
  } while (number >>= 4);
  write_text(at);
}

static void write_layer(void) {
  write_text("layer ");
  write_number(layer, ' ');
  write_number(counts.unaligned, ' ');
  for (int size = 0; size < SIZES; size++) write_number(counts.code_bytes[size], ' ');
  for (int size = 0; size < SIZES; size++) write_number(counts.jumps[size], ' ');
  for (int width = 0; width < WIDTHS; width++) {
    for (int size = 0; size < SIZES; size++) {
      const int cached = data_caches[width].lines[size] != 0;
      write_number(cached ? counts.lines[width][size] : counts.loads, ' ');
    }
  }
  for (int size = 0; size < SIZES; size++) {
    const int cached = arena_caches.lines[size] != 0;
    write_number(cached ? counts.arena_lines[size] : counts.arena_accesses, ' ');
  }
  write_text("\n");
  for (; used; used = used->next_used) {
    for (uint32_t i = 0; i < used->count; i++) {
      write_number(used->addresses[i], ' ');
      write_number(used->executed, ' ');
      write_number(i + 1 == used->count ? used->jumped : 0, '\n');
    }
    used->executed = used->jumped = 0;
  }
  __builtin_memset(&counts, 0, sizeof counts);
}

static int is_traced(uint32_t begin, uint32_t end) {
  return within(code, begin) && within(code, end - 1);
}

/* `block` begins to run; `is_traced` holds for it. */
static inline void trace_block(struct block *block) {
  const uint32_t begin = block->addresses[0];
  if (state == WAITING && begin == entry) state = TRACING;
  if (state != TRACING) return;
  const int jumped = previous && previous->end != begin;
  if (jumped) previous->jumped++;
  instructions += block->count;
  if (within(caller, begin) && --calls) { /* the caches keep their lines for the next call */
    write_layer();
    state = WAITING, previous = NULL;
    return;
  }
  if (within(caller, begin) || instructions > MAX_INSTRUCTIONS) {
    write_layer();
    if (within(caller, begin)) write_text("end\n");
    state = DONE;
    end_trace();
    return;
  }
  if (is_layer[begin - code.begin] && begin != layer) {
    write_layer();
    layer = begin;
  }
  if (block->executed++ == 0) {
    block->next_used = used;
    used = block;
  }
  fetch(begin - code.begin, block->end - code.begin, jumped);
  previous = block;
}

enum { FIXED_SETTINGS = 10 };

static void start_tracer(const uint32_t *settings, size_t count) {
  calls = settings[0];
  entry = settings[1];
  caller = (struct range){settings[2], settings[3]};
  code = (struct range){settings[4], settings[5]};
  constants = (struct range){settings[6], settings[7]};
  arena = (struct range){settings[8], settings[9]};
  is_layer = zeroed(length(code), 1);
  for (size_t i = FIXED_SETTINGS; i < count; i++) {
    if (within(code, settings[i])) is_layer[settings[i] - code.begin] = 1;
  }
  make_caches(&code_caches, length(code), CODE_SHIFT);
  for (int width = 0; width < WIDTHS; width++) {
    make_caches(&data_caches[width], length(code) + length(constants), NARROWEST + width);
  }
  make_caches(&arena_caches, length(arena), ARENA_SHIFT);
}
