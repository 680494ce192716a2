/* Decides what runs an image: its own code, or the firmware's if the port has `code`.
 *
 * Without TINYMLAAS_WEIGHTS_ONLY `slots_code` is a constant, and the compiler leaves out all that depends on it. */
#ifndef TINYMLAAS_SLOTS_RUN_H
#define TINYMLAAS_SLOTS_RUN_H

#include "agent_inference.h"
#include "agent_part.h"
#include "agent_state.h"

#ifdef TINYMLAAS_CAMERA_FRAMES
#define frame_of(inference) ((inference)->frame)
#define spoil_frame(inference) ((inference)->has_spoiled_frame = true)

/* Returns how much of an inference's arena an image needs: more than all of it, if it cannot take the frame. */
INTERNAL uint32_t needed_arena_bytes(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image);

/* Whether an image's test must wait for a call that brings a whole frame. */
INTERNAL bool lacks_frame(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image);
#else
#define frame_of(inference) ((uint8_t *)0)
#define spoil_frame(inference) ((void)0)
#define needed_arena_bytes(inference, image) ((image)->arena_bytes)
#define lacks_frame(inference, image) false
#endif

/* Prepares an arena for an image, and feeds the watchdog. Returns the module's status. */
INTERNAL int32_t setup_module(const struct tinymlaas_agent *agent, const struct tinymlaas_image *image,
                              uint8_t *arena);

/* Runs one inference of an image, and feeds the watchdog. Returns the module's status. */
INTERNAL int32_t run_module(const struct tinymlaas_inference *inference, const struct tinymlaas_image *image,
                            uint8_t *arena);

/* Whether the firmware has code, and the image is anything but weights for it. */
INTERNAL bool is_for_other_code(const struct tinymlaas_port *port, const struct tinymlaas_image *image);

#endif
