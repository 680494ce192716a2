"""Generates the part of the header for a module that takes a camera's frames."""

from __future__ import annotations

from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.front_ends.image_front_end import FRAME_POINTER_BYTES, ImageFrontEnd
from tinymlaas.contract.module.compiler import Compiled

_CAMERA = """
/* Input 0 is a camera's frame of {keys.format} pixels, row by row and without padding.
 * An inference leaves it unchanged. */
#define {upper}_FRAME_WIDTH {keys.width}u
#define {upper}_FRAME_HEIGHT {keys.height}u

/* Where a point of the model's {keys.input_width} x {keys.input_height} image lies in the frame,
 * such as the corner of a box. Both count pixels from the top left corner. */
#define {upper}_FRAME_X(x) {x}
#define {upper}_FRAME_Y(y) {y}

/* The frame is the last part of the arena. If it is somewhere else, as in a driver's buffer, call
 * {name}_invoke_frame or {name}_run_frame, which read it where it is, at any alignment.
 * An arena that only these run in needs just so many bytes. */
#define {upper}_ARENA_BYTES_WITHOUT_FRAME {offset}u

static inline int32_t {name}_run_frame(uint8_t *arena, const void *frame) {{
  uint8_t *const pointer = arena + {pointer}u;
  int32_t status;
  if (!frame) {{
    return -1;
  }}
  for (uint32_t i = 0; i < sizeof frame; i++) {{
    pointer[i] = ((const uint8_t *)&frame)[i];
  }}
  status = {name}_run(arena);
  for (uint32_t i = 0; i < sizeof frame; i++) {{
    pointer[i] = 0;
  }}
  return status;
}}

/* Returns 0, or -1 before {name}_init or for a null frame. */
static inline int32_t {name}_invoke_frame(const void *frame) {{
  uint8_t *const end = (uint8_t *){name}_input(0);
  return end ? {name}_run_frame(end - {upper}_INPUT0_OFFSET, frame) : -1;
}}
"""


def camera_header_code(name: str, compiled: Compiled) -> str:
    """Return the camera-frame code for a module's C header; empty if it takes no frames.

    Raises:
        CompilerCrashed: the frame is not the last part of the arena.
    """
    if not isinstance(compiled.front_end, ImageFrontEnd) or compiled.taps:
        # In a debug module the copies of tensors follow the frame. No firmware uses its header.
        return ""
    image_features = compiled.front_end.features
    frame = compiled.inputs[0]
    if (
        frame.offset < FRAME_POINTER_BYTES
        or frame.offset + frame.spec.nbytes != compiled.arena.size
    ):
        raise CompilerCrashed(
            "the camera's frame is not the last part of the arena, where the compiler must place it"
        )
    # Each macro takes off the border, scales from the filled pixels to those that were read, and
    # adds the position of the first of these.
    y, x = (
        f"((({axis}) - {span.border}.0f) * ({span.read}.0f / {span.filled}.0f) + {span.first}.0f)"
        for axis, span in zip("yx", image_features.spans, strict=True)
    )
    return _CAMERA.format(
        name=name,
        upper=name.upper(),
        keys=image_features,
        x=x,
        y=y,
        offset=frame.offset,
        pointer=frame.offset - FRAME_POINTER_BYTES,
    )
