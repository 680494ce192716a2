/* How the agent's parts are built.
 *
 * A firmware's list of sources stays the same from version to version, and an IDE may build every C file of the
 * folder. So slots.c and agent.c define TINYMLAAS_DEFINE_PARTS and include the C files of their parts, which are empty
 * without that macro. A part's header declares and explains what higher parts may use. */
#ifndef TINYMLAAS_AGENT_PART_H
#define TINYMLAAS_AGENT_PART_H

/* Marks a function that other parts call, but that the firmware's linker need not see. */
#if defined(TINYMLAAS_DEFINE_PARTS) && !defined(TINYMLAAS_SEPARATE_PARTS)
#define INTERNAL static
#else
#define INTERNAL
#endif

/* Marks a function that takes more flash or stack when it is inlined. */
#ifdef __GNUC__
#define NOINLINE __attribute__((noinline))
#else
#define NOINLINE
#endif

#endif
