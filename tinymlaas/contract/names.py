"""Derives a module's C name from its model's file name, avoiding names that the platform uses.

A module's header is ``<name>.h``, its library ``lib<name>.a``, and all its symbols begin with
``<name>_``. Firmware searches the module's folders before those of its platform, so a header
called ``string.h`` would take the place of the C library's.
"""

from __future__ import annotations

import re
import unicodedata

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError

MAX_NAME_CHARS = 48
"""The length of a module's name. The limits of all other names follow from it."""
MAX_SYMBOL_CHARS = 2 * MAX_NAME_CHARS
"""The length of a C symbol, which is a module's name with a suffix such as ``_image_setup``."""
# A name that is made of a file's name leaves room for a prefix such as m_.
_MAX_STEM_CHARS = MAX_NAME_CHARS - 8
# A transliterated name that is too long is cut to this, and gets _ and six digits of its digest.
_MAX_PREFIX_CHARS = _MAX_STEM_CHARS - 7
_CUT_NAME = re.compile(rf".{{{_MAX_PREFIX_CHARS - 1},}}_[0-9a-f]{{6}}")
# Code points and numbers. One short code point alone is more likely a name such as u250.
_SPELLED_NAME = re.compile(r"(?=.*u(?:[0-9a-f]{4}|.*u))(?:u[0-9a-f]{3,5}_|[0-9]+_)+")
_IDENTIFIER = re.compile(rf"[a-z_][a-z0-9_]{{0,{MAX_NAME_CHARS - 1}}}")

# Headers of the C library: ISO C, POSIX, glibc, newlib, picolibc, avr-libc, and gcc's own.
_HEADERS = """
    aio alias aliases alloca ar argp argz arm_acle arm_bf16 arm_cde arm_cmse arm_fp16 arm_mve
    arm_mve_types arm_neon assert byteswap complex cpio crypt ctype devctl dirent dlfcn elf endian
    envlock envz err errno error execinfo fastmath fcntl features fenv float fmtmsg fnmatch
    fpu_control fstab fts ftw gconv gcov getopt glob grp gshadow iconv ieee754 ieeefp ifaddrs
    inttypes iso646 langinfo lastlog libgen libintl limits link locale machine malloc math mcheck
    memory mmintrin mntent monetary mqueue ndbm netdb newlib nl_types nss obstack paths picolibc
    picotls poll printf proc_service pthread pty pwd re_comp reent regdef regex regexp resolv rpc
    sched search semaphore semihost setjmp sgtty shadow signal spawn stab stdalign stdarg stdatomic
    stdbit stdbool stdckdint stddef stdfix stdint stdio stdio_ext stdlib stdnoreturn string strings
    stropts syscall sysexits syslimits syslog tar termio termios tgmath thread_db threads time trace
    ttyent uchar ucontext ulimit unctrl unistd unwind utime utmp utmpx values varargs wait wchar
    wctype wordexp riscv_bitmanip riscv_crypto riscv_th_vector riscv_vector
"""
# Headers that RTOSes, vendors' libraries and their code generators have without a folder or prefix
# (FreeRTOS, Arduino, STM32CubeMX), and peripherals whose <name>_init an SDK defines itself.
_PLATFORM = """
    adc arduino atomic can clock clocks comp crc croutine cryp dac device dma eth event_groups flash
    gpio hash i2c i2s irq iwdg kernel list lptim lpuart ltdc main message_buffer mpu_wrappers pio
    portable portmacro power print projdefs psram pwm qspi queue rng rtc sai sdio sdmmc semphr
    serial server servo spi stack_macros stdio stream stream_buffer system task tasks tim timer
    timers uart usart usb watchdog wdt wire wwdg zephyr
"""
# Libraries that a linker looks for by -l, of gcc and of the C libraries.
_LIBRARIES = """
    anl asan atomic brokenlocale c c_nano c_nonshared dl g g_nano gcc gcc_eh gcc_s gcov gloss gomp
    itm m mvec nosys nsl ntdll objc printf_flt printf_min pthread quadmath rdimon rdimon_nano rdpmon
    resolv rt scanf_flt scanf_min semihost ssp stdc supc tsan ubsan util uuid
"""
# Words of C and C++, and names that compilers define as macros.
_WORDS = """
    alignas alignof and and_eq asm auto bitand bitor bool break case catch char char8_t char16_t
    char32_t class co_await co_return co_yield compl concept const const_cast consteval constexpr
    constinit continue decltype default delete do double dynamic_cast else enum explicit export
    extern false float for friend goto if inline int long mutable namespace new noexcept not not_eq
    nullptr operator or or_eq private protected public register reinterpret_cast requires restrict
    return short signed sizeof static static_assert static_cast struct switch template this
    thread_local throw true try typedef typeid typename typeof typeof_unqual union unsigned using
    virtual void volatile wchar_t while xor xor_eq
    arm avr i386 linux mips riscv sun unix vax win32
"""
# A header of our own test firmware, which a module of this name would hide. Do not add names that
# link today: users' firmware calls its modules by them.
_OURS = "module_table"
RESERVED_NAMES = frozenset(" ".join((_HEADERS, _PLATFORM, _OURS, _LIBRARIES, _WORDS)).split())
"""Names that a platform uses: a module's header, library and macros must avoid them."""


def module_name(stem: str) -> str:
    """Return a C identifier made of `stem`, which is a model file's name without its extension.

    Letters other than a to z separate words. If the name has only such letters, they are written as
    code points, so that different files get different names.
    """
    name = _to_snake_case(stem)
    if not re.search("[a-z]", name) and not stem.isascii():
        name = _spell_in_ascii(stem)
    name = name[:_MAX_STEM_CHARS] or "model"
    return name if name[0].isalpha() else f"m_{name}"


def display_name(name: str) -> str:
    """Return a module's name for people: with its letters, if `module_name` wrote code points.

    The page's ``names.js`` does the same.
    """
    is_cut = _CUT_NAME.fullmatch(name) is not None
    parts = name.removeprefix("m_").split("_")[: -2 if is_cut else None]
    if not _SPELLED_NAME.fullmatch("".join(f"{part}_" for part in parts)):
        return name
    letters = [chr(int(part[1:], 16)) if part[0] == "u" else part for part in parts]
    return "".join(letters) + "…" * is_cut if all(map(str.isalnum, letters)) else name


def to_identifier(text: str) -> str:
    """Return the C identifier for a name that the user wrote as `text`.

    Raises:
        UsageError: there is neither letter nor digit in it, or it is too long.
    """
    if _IDENTIFIER.fullmatch(text):
        return text
    if len(text) > _MAX_STEM_CHARS or not any(map(str.isalnum, text)):
        raise UsageError(f"--name {text[:80]!a}: write up to {_MAX_STEM_CHARS} letters and digits")
    return module_name(text)


def symbol_prefix(name: str) -> str:
    """Return the prefix of the header, the library and all symbols of the module `name`.

    It is `name`, with ``_model`` appended if the platform already uses that name.
    """
    return f"{name}_model" if name in RESERVED_NAMES else name


def _to_snake_case(text: str) -> str:
    return re.sub(r"[^a-z0-9]+", "_", text.lower()).strip("_")


def _spell_in_ascii(text: str) -> str:
    """Return `text` with each letter replaced by its base letter (a to z) or its code point."""
    name = _to_snake_case("".join(map(_transliterate, unicodedata.normalize("NFKC", text))))
    if len(name) <= _MAX_STEM_CHARS:
        return name
    return f"{name[:_MAX_PREFIX_CHARS].rstrip('_')}_{sha256(text.encode())[:6]}"


def _transliterate(character: str) -> str:
    parts = unicodedata.normalize("NFKD", character)
    plain = "".join(part for part in parts if part.isascii())
    # Unicode's categories are C for controls, M for accents, P for punctuation and Z for blanks.
    is_separator = unicodedata.category(character)[0] in "CMPZ"
    return plain or ("_" if is_separator else f"_u{ord(character):x}_")
