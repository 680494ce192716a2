"""Settings of the interpreter that shorten the start and the end of our own programs.

Python's garbage collector walks all that was imported again and again, for a fifth of a start.
The settings hold for a whole process, so only entry points use them, never the library.
"""

import atexit
import contextlib
import gc
import os
from collections.abc import Iterator

_OBJECTS_BETWEEN_COLLECTIONS = 50_000
_OBJECTS_OF_IMPORTS = 300_000  # a command's modules have fewer, and hardly any is garbage


def reduce_garbage_collection() -> None:
    """Run Python's garbage collector rarely and skip it at exit, to speed up a short program."""
    _configure_libraries()
    gc.set_threshold(_OBJECTS_OF_IMPORTS)
    # From the first collection on, the lower threshold applies.
    gc.callbacks.append(lambda *_: gc.set_threshold(_OBJECTS_BETWEEN_COLLECTIONS))
    atexit.register(gc.freeze)  # the system frees the memory anyway


@contextlib.contextmanager
def pause_gc_for_imports() -> Iterator[None]:
    """Pause garbage collection during imports, then exempt all existing objects (`gc.freeze`).

    The collector then does not touch their pages in a forked child either, which would copy them.
    """
    _configure_libraries()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def _configure_libraries() -> None:
    # Looking for plugins of pydantic reads the metadata of every package that is installed.
    os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "__all__")
    # numpy would start a thread for each processor, and these spin before they sleep.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
