/* The harness over a UART: answers one request after another and never returns.
 *
 * Request: "TMLQ", kind, sequence, index (2 bytes), length (4), payload, checksum (4).
 * Answer:  "TMLA", kind, sequence, status (2 bytes), length (4), payload, checksum (4).
 *
 * Numbers are little-endian. The checksum is the CRC-32 (IEEE 802.3) of all bytes between the first
 * four and itself. Other data is skipped. A damaged request is answered with status 1, so that it
 * is sent again.
 *
 * There is no RAM for a second copy of an input, so it is written before its checksum is known. If
 * it is damaged, it may have been meant for another input, or have overwritten a good one. After
 * that no run begins (status 3) until all inputs have been written again, from the first one on.
 */
#include "harness_uart.h"
#include "module_table.h"
#include "port.h"

enum { HELLO = 'h', INIT = 'i', INPUT = 'w', INVOKE = 'x', OUTPUT = 'r', REPEAT = 'n' };
enum { OK = 0, DAMAGED = 1, REFUSED = 2, SPOILED = 3 };
enum { PROTOCOL = 2, ID_CHARACTERS = 64 };

struct request {
  uint8_t kind, sequence;
  uint16_t index;
  uint32_t length;
  uint8_t head[8]; /* these four, as they arrived */
};

static uint32_t checksum;
static int spoiled; /* an input was damaged since the first one was written */
static int32_t last_run = -1; /* the number of the run that `last` belongs to */
static struct measurement last;

static uint32_t no_timer(void) { return 0; }

static struct {
  uint32_t (*now)(void);
  uint32_t timer_hz, clock_hz;
} timer = {no_timer, 0, 0};

void tinymlaas_harness_timer(uint32_t (*now)(void), uint32_t timer_hz, uint32_t clock_hz) {
  timer.now = now;
  timer.timer_hz = timer_hz;
  timer.clock_hz = clock_hz;
}

static void add(const uint8_t *bytes, uint32_t size) {
  for (uint32_t i = 0; i < size; i++) {
    checksum ^= bytes[i];
    for (int bit = 0; bit < 8; bit++) {
      checksum = (checksum >> 1) ^ (0xEDB88320u & (0u - (checksum & 1u)));
    }
  }
}

static void give(const void *from, uint32_t size) {
  add(from, size);
  tinymlaas_uart_write(from, size);
}

static void give_number(uint32_t number) {
  const uint8_t bytes[4] = {(uint8_t)number, (uint8_t)(number >> 8), (uint8_t)(number >> 16),
                            (uint8_t)(number >> 24)};
  give(bytes, sizeof bytes);
}

static uint32_t number_in(const uint8_t *bytes) {
  return bytes[0] | (uint32_t)bytes[1] << 8 | (uint32_t)bytes[2] << 16 | (uint32_t)bytes[3] << 24;
}

static void wait_for_request(struct request *request) {
  uint32_t seen = 0;
  uint8_t byte, *const head = request->head;
  while (seen != 0x544D4C51u) { /* TMLQ */
    tinymlaas_uart_read(&byte, 1);
    seen = seen << 8 | byte;
  }
  tinymlaas_uart_read(head, sizeof request->head);
  request->kind = head[0];
  request->sequence = head[1];
  request->index = (uint16_t)(head[2] | head[3] << 8);
  request->length = number_in(head + 4);
}

/* Read the payload and the checksum; return whether they agree. The checksum is computed only after
 * the last byte has arrived: meanwhile, a polled UART without a FIFO would lose bytes. */
static int take_rest(const struct request *request, void *payload) {
  uint8_t sent[4];
  tinymlaas_uart_read(payload, request->length);
  tinymlaas_uart_read(sent, sizeof sent);
  checksum = 0xFFFFFFFFu;
  add(request->head, sizeof request->head);
  add(payload, request->length);
  return number_in(sent) == (uint32_t)~checksum;
}

static void begin(const struct request *request, uint32_t status, uint32_t length) {
  const uint8_t head[4] = {request->kind, request->sequence, (uint8_t)status, 0};
  tinymlaas_uart_write("TMLA", 4);
  checksum = 0xFFFFFFFFu;
  give(head, sizeof head);
  give_number(length);
}

static void end(void) {
  const uint32_t sum = ~checksum;
  give_number(sum);
}

static void answer(const struct request *request, uint32_t status) {
  begin(request, status, 0);
  end();
}

static int32_t init_call(void) { return tinymlaas_module.init(tinymlaas_module.arena); }

static int32_t empty_call(void) { return 0; }

static void give_measurement(const struct request *request, const struct measurement *m) {
  begin(request, m->status == 0 ? OK : REFUSED, 16);
  give_number((uint32_t)m->status);
  give_number(m->ticks.fine);
  give_number(m->ticks.coarse);
  give_number(m->stack);
  end();
}

static void init(const struct request *request) {
  struct measurement m;
  last_run = -1;
  for (uint32_t i = 0; i < tinymlaas_module.arena_bytes; i++) {
    ((uint8_t *)tinymlaas_module.arena)[i] = 0xA5; /* a module must not rely on zeros there */
  }
  ticks_start();
  measure(init_call, &m);
  if (m.status == 0) {
    measure(empty_call, &m); /* the cost of measuring */
  }
  give_measurement(request, &m);
}

static void invoke(const struct request *request) {
  /* If only the answer was lost, a module with a state must not run again. */
  if (last_run != request->index) {
    if (spoiled) {
      answer(request, SPOILED);
      return;
    }
    measure(tinymlaas_module.invoke, &last);
    last_run = request->index;
  }
  give_measurement(request, &last);
}

/* Runs `index` inferences, and answers with their time on the board's timer. Earlier releases sent
 * no payload here; those on the computer ignore it. */
static void repeat(const struct request *request) {
  int32_t status = spoiled;
  const uint32_t before = timer.now();
  for (uint16_t run = 0; run < request->index && status == 0; run++) {
    status = ignore_not_finite(tinymlaas_module.invoke());
  }
  const uint32_t ticks = timer.now() - before;
  begin(request, status == 0 ? OK : REFUSED, 12);
  give_number(ticks);
  give_number(timer.timer_hz);
  give_number(timer.clock_hz);
  end();
}

static void hello(const struct request *request) {
  begin(request, OK, 16 + ID_CHARACTERS);
  give_number(PROTOCOL);
  give_number(tinymlaas_facts.inputs);
  give_number(tinymlaas_facts.outputs);
  give_number(tinymlaas_facts.counts_instructions);
  give(tinymlaas_facts.id, ID_CHARACTERS);
  end();
}

static void output(const struct request *request) {
  const uint32_t size = tinymlaas_facts.output_bytes[request->index];
  begin(request, OK, size);
  give(tinymlaas_module.output(request->index), size);
  end();
}

/* Read the rest of the request; return whether its checksum is right. */
static int take_payload(const struct request *request) {
  uint32_t expected = 0;
  void *to = 0;
  if (request->kind == INPUT) {
    if (request->index >= tinymlaas_facts.inputs) {
      return 0;
    }
    to = tinymlaas_module.input(request->index);
    expected = tinymlaas_facts.input_bytes[request->index];
  }
  if (request->length != expected || (expected != 0 && to == 0)) {
    return 0;
  }
  const int whole = take_rest(request, to);
  if (request->kind == INPUT && !whole) {
    spoiled = 1;
  } else if (request->kind == INPUT && request->index == 0) {
    spoiled = 0;
  }
  return whole;
}

void tinymlaas_harness(void) {
  struct request request;
  for (;;) {
    wait_for_request(&request);
    if (!take_payload(&request)) {
      answer(&request, DAMAGED);
    } else if (request.kind == HELLO) {
      hello(&request);
    } else if (request.kind == INIT) {
      init(&request);
    } else if (request.kind == INVOKE) {
      invoke(&request);
    } else if (request.kind == REPEAT) {
      repeat(&request);
    } else if (request.kind == OUTPUT && request.index < tinymlaas_facts.outputs &&
               tinymlaas_module.output(request.index) != 0) {
      output(&request);
    } else {
      answer(&request, request.kind == INPUT ? OK : REFUSED);
    }
  }
}
