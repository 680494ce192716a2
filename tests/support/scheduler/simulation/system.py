"""Gives the product and its libraries the simulated system: time, threads, chance and network."""

from __future__ import annotations

import concurrent.futures
import contextlib
import inspect
import itertools
import logging
import queue
import random
import secrets
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from functools import cache
from types import FunctionType, ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any

import dramatiq.worker
import pika.callback
import pika.compat
from pika.adapters import select_connection
from pika.adapters.utils import connection_workflow
from prometheus_client.metrics import MetricWrapperBase

from tests.support.scheduler.simulation import machine, network, primitives, processes
from tests.support.scheduler.simulation.compilers import run_task
from tests.support.scheduler.simulation.s3 import SimulatedClientFactory
from tests.support.scheduler.simulation.threads import current_process, current_thread
from tinymlaas.broker import consumer, nodes, publisher
from tinymlaas.farm import scheduler, worker, worker_process
from tinymlaas.farm.policy import TenantClasses
from tinymlaas.scheduler.dispatch import actions
from tinymlaas.scheduler.runtime import incoming_messages
from tinymlaas.storage import s3
from tinymlaas.workers.tasks import health, pool_worker

if TYPE_CHECKING:
    from tests.support.scheduler.simulation.faulty_world import FaultyWorld

_REBOUND_MODULES = (
    *(f"tinymlaas.{name}" for name in ("broker", "farm", "scheduler", "storage", "workers.tasks")),
    "tinymlaas.system.observability.metrics",
    "tinymlaas.system.recent_values",
    "dramatiq.brokers.rabbitmq",
    "dramatiq.common",
    "dramatiq.worker",
)
# No simulated process runs these, and other tests may have left threads in them.
_UNTOUCHED_MODULES = ("tinymlaas.farm.web", "tinymlaas.farm.webhooks")
_SMALL_BUFFER_BYTES = 128 << 10

Replacement = tuple[object, str, object]  # an object, one of its attributes, and the new value


def _list_library_stand_ins(world: FaultyWorld) -> dict[Any, dict[str, Any]]:
    """Return, for each module of the standard library, the names that are replaced."""
    rng = random.Random(f"product {world.schedule.seed}")
    return {
        time: {
            "monotonic": world.read_monotonic_clock,
            "time": lambda: world.utc().timestamp(),
            "sleep": lambda seconds: current_thread().poll(seconds),
        },
        threading: {
            "Barrier": primitives.SimulatedBarrier,
            "Condition": primitives.SimulatedCondition,
            "Event": primitives.SimulatedEvent,
            "Lock": primitives.SimulatedSemaphore,
            "RLock": primitives.SimulatedRLock,
            "Semaphore": primitives.SimulatedSemaphore,
            "Thread": primitives.SimulatedThread,
            "Timer": primitives.make_timer,
            "get_ident": current_thread,
        },
        queue: {
            "PriorityQueue": primitives.SimulatedPriorityQueue,
            "SimpleQueue": primitives.SimulatedQueue,
        },
        concurrent.futures: {
            "Future": primitives.SimulatedFuture,
            "ThreadPoolExecutor": primitives.SimulatedExecutor,
            "wait": primitives.wait_for_futures,
        },
        random: {"random": rng.random, "uniform": rng.uniform},
        secrets: {"token_hex": lambda size: rng.randbytes(size).hex()},
        socket: {"getaddrinfo": network.resolve, "socket": network.SimulatedSocket},
    }


@cache
def _list_modules() -> list[ModuleType]:
    return [
        module
        for name, module in sys.modules.items()
        if name.startswith(_REBOUND_MODULES) and not name.startswith(_UNTOUCHED_MODULES)
    ]


@cache
def _list_functions() -> list[FunctionType]:
    """Return the functions and methods whose arguments have a clock as their default."""
    owners: list[Any] = list(_list_modules())
    owners += [
        value for m in _list_modules() for value in vars(m).values() if inspect.isclass(value)
    ]
    values = (value for owner in owners for value in vars(owner).values())
    functions = dict.fromkeys(filter(inspect.isfunction, values))
    return [f for f in functions if any(value is time.monotonic for value in f.__defaults__ or ())]


@cache
def _list_library_imports(wanted_ids: frozenset[int]) -> list[tuple[ModuleType, str]]:
    modules = (*_list_modules(), connection_workflow)
    return [
        (m, name) for m in modules for name, value in vars(m).items() if id(value) in wanted_ids
    ]


def _replace_library(world: FaultyWorld) -> Iterator[Replacement]:
    """Replace whatever a module has imported from the standard library, under whichever name."""
    stand_ins: dict[int, Any] = {}
    for library, names in _list_library_stand_ins(world).items():
        stand_ins[id(library)] = SimpleNamespace(**vars(library) | names)
        stand_ins |= {id(getattr(library, name)): value for name, value in names.items()}
    for module, name in _list_library_imports(frozenset(stand_ins)):
        yield module, name, stand_ins[id(getattr(module, name))]
    for function in _list_functions():
        defaults = (stand_ins.get(id(value), value) for value in function.__defaults__)
        yield function, "__defaults__", tuple(defaults)
    calendar = SimpleNamespace(now=lambda _: world.utc(), fromtimestamp=datetime.fromtimestamp)
    for name in ("farm.history_writer", "scheduler.runtime.in_memory"):
        yield sys.modules[f"tinymlaas.{name}"], "datetime", calendar
    for thread_class in (dramatiq.worker.ConsumerThread, dramatiq.worker.WorkerThread):
        for method in ("start", "is_alive", "join"):
            yield thread_class, method, getattr(primitives.SimulatedThread, method)


def _replace_other_sides(world: FaultyWorld) -> Iterator[Replacement]:
    """Replace pika's sockets, boto3's client and the HTTP server."""
    yield pika.compat, "time_now", world.read_monotonic_clock
    yield select_connection, "IOLoop", network.SimulatedLoop
    yield select_connection, "SelectorIOServicesAdapter", lambda loop: loop
    yield s3, "S3ClientFactory", SimulatedClientFactory
    yield scheduler, "HttpServer", processes.PageServer
    yield worker_process, "serve", lambda *arguments: processes.PageServer(*arguments).url


def _replace_machine(_: FaultyWorld) -> Iterator[Replacement]:
    """Replace a worker's programs and disk."""
    yield pool_worker, "run_task", run_task
    yield worker, "_open_pool_compiler", machine.open_compiler
    yield worker, "_open_signer", machine.open_signer
    yield worker, "RemoteSigner", machine.SimulatedSigner
    yield health, "_check_temporary_folder", machine.check_disk
    for module in (worker, pool_worker):
        yield module, "fork_server", SimpleNamespace(preload=_find_nothing, warm_up=_find_nothing)
    for name in ("_set_up_sandbox", "_list_missing_extras", "resume_stopped_children"):
        yield worker, name, _find_nothing
    for name in ("_list_tool_names", "_check_processes"):
        yield health, name, _find_nothing


def _find_nothing(*_: object) -> tuple[()]:
    return ()


def _speed_up_libraries(_: FaultyWorld) -> Iterator[Replacement]:
    """Replace lookups by equal ones that are quicker, which saves a seventh of the time."""

    def normalise_once(method: Callable[..., Any]) -> Callable[..., Any]:
        bare_method = inspect.unwrap(method)
        needs_entry = method.__name__ != "add"

        def call(manager: Any, prefix: object, key: Any, *arguments: Any, **options: Any) -> Any:
            prefix = str(prefix)
            key = getattr(getattr(key, "method", key), "NAME", key)
            if needs_entry and key not in manager._stack.get(prefix, ()):
                return False
            return bare_method(manager, prefix, key, *arguments, **options)

        return call

    manager_class = pika.callback.CallbackManager
    for name in ("add", "pending", "process", "remove"):
        yield manager_class, name, normalise_once(getattr(manager_class, name))
    yield MetricWrapperBase, "labels", cache(MetricWrapperBase.labels)


def _replace_process_state(world: FaultyWorld) -> Iterator[Replacement]:
    """Replace what a real process has for itself, or reads from its installation."""

    def read_release() -> str:
        return current_process().release

    yield scheduler, "service_digest", read_release
    yield scheduler, "read_policy", lambda _: (world.policy, TenantClasses())
    yield scheduler, "gc", SimpleNamespace(freeze=lambda: None, set_threshold=lambda _: None)
    yield worker_process, "service_digest", read_release
    yield worker_process, "worker_name", lambda _: current_process().name
    yield worker_process, "add_process_fields", lambda **_: None
    yield worker_process, "kill_own_process", processes.exit_process
    for module in (scheduler, worker_process):
        yield module, "count_unusable", lambda _: lambda *_: None
    yield nodes, "_failed_at", _PerProcessDict()
    yield publisher, "_numbers", itertools.count()
    yield actions, "id", lambda _: world.next_number()
    if world.schedule.has_small_buffers:
        yield consumer, "_BACKLOG_BYTES", _SMALL_BUFFER_BYTES
        yield incoming_messages.MessageMemoryBudget.__init__, "__defaults__", (_SMALL_BUFFER_BYTES,)


class _PerProcessDict(dict):
    def __setitem__(self, key: object, value: object) -> None:
        super().__setitem__((current_process(), key), value)

    def get(self, key: object, default: object = None) -> object:
        return super().get((current_process(), key), default)


class _LogWatcher(logging.Handler):
    """Puts warnings into the trace. A logged traceback is a fault of the product."""

    def __init__(self, world: FaultyWorld) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        process = getattr(current_thread(), "process", None)
        if process is None or not process.is_alive:
            return
        if record.exc_info and not record.name.startswith("dramatiq"):
            self._world.fail(f"{process.name} logs an internal error: {self.format(record)}")
        elif record.name.startswith("tinymlaas"):
            text = f"{process.name} logs: {record.getMessage()[:160]}"
            if not any(line.endswith(text) for line in self._world.trace[-3:]):
                self._world.note(text)


def _replace_logging(world: FaultyWorld) -> Iterator[Replacement]:
    watcher = _LogWatcher(world)
    levels = {"tinymlaas": logging.WARNING, "dramatiq": logging.ERROR, "pika": logging.CRITICAL + 1}
    for name, level in levels.items():
        logger = logging.getLogger(name)
        yield logger, "handlers", [watcher]
        yield logger, "propagate", False
        yield logger, "level", level


@contextlib.contextmanager
def replace_system(world: FaultyWorld) -> Iterator[None]:
    """Make the product run in `world`."""
    sources: tuple[Callable[[FaultyWorld], Iterator[Replacement]], ...] = (
        _replace_library,
        _replace_other_sides,
        _replace_machine,
        _speed_up_libraries,
        _replace_process_state,
        _replace_logging,
    )
    replacements = [replacement for source in sources for replacement in source(world)]
    with contextlib.ExitStack() as stack:
        stack.callback(logging.disable, logging.root.manager.disable)
        for owner, name, value in replacements:
            if name in vars(owner) or name == "__defaults__":
                stack.callback(setattr, owner, name, getattr(owner, name))
            else:
                assert name == "id" or hasattr(owner, name), f"{owner} has no {name}"
                stack.callback(delattr, owner, name)
            setattr(owner, name, value)
        logging.disable(logging.NOTSET)  # which also makes the loggers read their levels again
        yield
