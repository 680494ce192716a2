"""Writes the example that a module for a vendor's SDK carries: a test of its golden inputs.

Golden inputs are the samples in a module's folder ``verify/``, stored with their expected outputs.
"""

from __future__ import annotations

from tinymlaas.contract.module.compiler import CompileTask

_SOURCE = """\
/* Runs the module's golden inputs, and counts those that give the same bytes as the vendor's
 * simulator gave. Run it in the folder into which the module was unpacked. */
#include <stdio.h>

#include "{name}.h"

static _Alignas({upper}_ARENA_ALIGN) uint8_t arena[{upper}_ARENA_BYTES];
static const long input_bytes[] = {{{input_bytes}}};
static const long output_bytes[] = {{{output_bytes}}};

static FILE *open_sample(const char *kind, unsigned tensor, long offset) {{
  char path[40];
  snprintf(path, sizeof path, "verify/%s_%u.bin", kind, tensor);
  FILE *file = fopen(path, "rb");
  if (file != NULL) fseek(file, offset, SEEK_SET);
  return file;
}}

static int read_inputs(long sample) {{
  for (unsigned i = 0; i < {upper}_INPUT_COUNT; i++) {{
    FILE *file = open_sample("input", i, sample * input_bytes[i]);
    if (file == NULL) return 0;
    long count = (long)fread({name}_input(i), 1, (size_t)input_bytes[i], file);
    fclose(file);
    if (count != input_bytes[i]) return 0;
  }}
  return 1;
}}

static int has_expected_outputs(long sample) {{
  int same = 1;
  for (unsigned i = 0; i < {upper}_OUTPUT_COUNT; i++) {{
    FILE *file = open_sample("proven", i, sample * output_bytes[i]);
    if (file == NULL) return 0;
    const uint8_t *output = (const uint8_t *){name}_output(i);
    for (long at = 0; at < output_bytes[i]; at++) same &= fgetc(file) == output[at];
    fclose(file);
  }}
  return same;
}}

int main(void) {{
  long samples = 0, same = 0;
  if ({name}_init(arena) != 0) {{
    puts("the model could not be loaded");
    return 1;
  }}
  for (; read_inputs(samples); samples++) {{
    same += {name}_invoke() == 0 && has_expected_outputs(samples);
  }}
  printf("%ld of %ld golden inputs give the simulator's outputs\\n", same, samples);
  return samples == 0 || same != samples;
}}
"""


def render_example(task: CompileTask) -> str:
    """Return the C of a program that runs the module of `task` on its golden inputs."""
    inputs, outputs = (
        ", ".join(str(spec.nbytes) for spec in side)
        for side in (task.summary.inputs, task.summary.outputs)
    )
    name = task.name
    return _SOURCE.format(name=name, upper=name.upper(), input_bytes=inputs, output_bytes=outputs)
