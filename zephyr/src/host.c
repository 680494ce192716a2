/* For native_sim only, and compiled against the host's C library: its flash is a file that is mapped without the
 * right to execute. */
#include <stdint.h>
#include <sys/mman.h>
#include <unistd.h>

int tinymlaas_host_allow_execution(const void *at, unsigned long bytes)
{
    uintptr_t before = (uintptr_t)at % (uintptr_t)sysconf(_SC_PAGESIZE);

    return mprotect((char *)at - before, before + bytes, PROT_READ | PROT_WRITE | PROT_EXEC);
}
