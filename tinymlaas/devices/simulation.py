"""Simulates devices on this machine, by compiling and running the agent's own C code.

Devices that sleep listen for 5 seconds after they have sent, and report every 90 seconds.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.module.archive_layout import write_to_new_folder
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.system.settings import COAP_PORT, DEVICES_URL_VARIABLE

AGENT = Path(__file__).parent / "agent"
WEIGHTS_ONLY = "TINYMLAAS_WEIGHTS_ONLY"
"""The macro with which the agent can take images of weights."""
MAX_SENSORS = 8
_FAULTS = ("SIGILL", "SIGSEGV", "SIGBUS", "SIGFPE", "SIGTRAP", "SIGVTALRM")  # the last: watchdog
# The fields of `SimulatedFleet` that the simulator takes as NAME=NUMBER.
_SWITCHES = (
    *("restart", "crash_on", "reset_every", "rebind_every", "sleeps", "stack_bytes"),
    *("trial_inferences", "noise", "bad_firmware", "commands", "keys_version"),
)


@dataclass(frozen=True)
class SimulatedFleet:
    """Devices to simulate, as the options of ``tinymlaas devices simulate`` describe them.

    Attributes:
        server: The address and UDP port of the device server.
        count: The number of devices.
        first: The number in the first device's name, ``sim-N``.
        loss: The share of datagrams that are lost each way, from 0 to 1.
        lifetime: How long a registration lasts, in seconds.
        restart: Whether a crash resets only that device, so that the simulation goes on.
        crash_on: The version of a module that is made to crash on real inputs; 0 for none.
        reset_every: The seconds between cuts of each device's power; 0 for never.
        rebind_every: The seconds after which each device gets a new UDP port; 0 for never.
        sleeps: Whether devices listen only for 5 seconds after they send.
        sensors: The numbers of the IPSO objects that each device has.
        interface: The tensors that their firmware takes, such as ``int8[8]->int8[2]``.
        stack_bytes: The stack that each device has for a module.
        trial_inferences: The inferences that end a new module's trial; 65535 waits for a
            confirmation.
        noise: Whether the inputs are random, and not zeros.
        bad_firmware: Whether every new firmware fails and is reverted.
        commands: Whether commands such as ``sim-3 reset`` are read from standard input.
        root: The key whose key lists the devices take.
        keys_version: Devices take only key lists that are newer than this version.
    """

    server: tuple[str, int]
    count: int
    first: int = 1
    loss: float = 0.0
    lifetime: int = 120
    restart: bool = False
    crash_on: int = 0
    reset_every: int = 0
    rebind_every: int = 0
    sleeps: bool = False
    sensors: tuple[int, ...] = ()
    interface: str = ""
    stack_bytes: int = 0
    trial_inferences: int = 0
    noise: bool = False
    bad_firmware: bool = False
    commands: bool = False
    root: PublicKey | None = None
    keys_version: int = 0

    @property
    def names(self) -> list[str]:
        """The LwM2M endpoint names of the simulated devices."""
        return [f"sim-{number}" for number in range(self.first, self.first + self.count)]

    def simulator_command(self, program: Path, flash: Path, key: PublicKey) -> list[str]:
        """Return the simulator's command line; devices keep their flash in the folder `flash`."""
        numbers = (self.count, self.first, round(self.loss * 1000), self.lifetime)
        words = [
            str(argument) for argument in (program, flash, key_as_hex(key), *self.server, *numbers)
        ]
        words += [f"{name}={value:d}" for name in _SWITCHES if (value := getattr(self, name))]
        words += [f"sensor={number}" for number in self.sensors]
        if self.root is not None:
            words.append(f"root={key_as_hex(self.root)}")
        if self.interface:
            words.append(f"interface={self.interface}")
        return words


def compile_simulator(folder: Path, *flags: str, code: Mapping[str, bytes] | None = None) -> Path:
    """Compile the simulator into `folder`, with further `flags` for gcc; return the program.

    With the files of an updatable module as `code`, its devices take only weights for that.

    Raises:
        Failure: there is no gcc, or it fails.
    """
    gcc = shutil.which("gcc")
    program = folder / "simulator"
    if gcc is None:
        raise Failure("devices are simulated with gcc: apt-get install gcc libc6-dev")
    sources = map(str, (AGENT / "posix" / "simulator.c", *sorted(AGENT.glob("*.c"))))
    command = [gcc, "-std=gnu11", "-O2", f"-I{AGENT}", *flags, *sources, "-o", str(program)]
    if code:
        write_to_new_folder(code, module_folder := folder / "updatable")
        command += [
            f"-D{WEIGHTS_ONLY}",
            f"-I{module_folder}",
            *map(str, sorted(module_folder.glob("*.c"))),
            "-lm",
        ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        advice = "; compile the module with --board host" if code else ""
        problem = done.stderr.strip().partition("\n")[0] or f"exit status {done.returncode}"
        raise Failure(f"gcc cannot compile the simulator: {problem}{advice}")
    return program


def key_as_hex(key: PublicKey) -> str:
    """Return a key as the agent has it: x and y, in hexadecimal digits."""
    return key.point.hex()


def parse_server_address(server: str | None) -> tuple[str, int]:
    """Return the address of ``HOST:PORT`` or a CoAP URL; by default that of the farm's server.

    Raises:
        UsageError: it is malformed, or there is no such host.
    """
    address = server or os.environ.get(DEVICES_URL_VARIABLE) or "127.0.0.1"
    try:
        url = urlsplit(address if "//" in address else f"coap://{address}")
        if url.scheme != "coap":
            raise UsageError("simulated devices speak plain CoAP: give a coap:// address")
        port = url.port or COAP_PORT
        address_infos = socket.getaddrinfo(url.hostname or "?", port, type=socket.SOCK_DGRAM)
    except (ValueError, OSError) as error:
        raise UsageError(
            f"{address[:80]!a} is not a device server's HOST:PORT: {error}. Write it as in "
            "localhost:5683"
        ) from None
    return str(min(address_infos)[4][0]), port  # IPv4 first, as the server listens by default


def run(
    devices: SimulatedFleet,
    key: PublicKey,
    folder: Path | None,
    say: Callable[[str], None],
    code: Mapping[str, bytes] | None = None,
) -> None:
    """Run devices that trust `key` until stopped; `say` gets a line when one changes its module.

    `code` is as for `compile_simulator`.

    Raises:
        UsageError: `folder` cannot be used.
        Failure: the simulator cannot be compiled, or ends.
    """
    with TemporaryDirectory() as build_folder, _flash_folder(folder) as flash:
        command = devices.simulator_command(
            compile_simulator(Path(build_folder), code=code), flash, key
        )
        names = devices.names
        (host, port) = devices.server
        say(f"{names[0]} to {names[-1]} register at {host} port {port}; Ctrl-C stops them")
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as process:
            try:
                for line in process.stdout or ():
                    say(line.rstrip())
            finally:
                process.terminate()
            stderr = process.communicate()[1].strip()
        # A process that a signal has killed returns the negated number of that signal.
        if -process.returncode in [signal.Signals[name].value for name in _FAULTS]:
            raise Failure(
                "the simulator has ended: a module has crashed; add --restart to reset only the "
                "crashed device and go on"
            )
        raise Failure(
            f"the simulator has ended: {stderr or f'status {process.returncode}'}. Start it again; "
            "if this repeats, report it as a bug"
        )


@contextlib.contextmanager
def _flash_folder(folder: Path | None) -> Iterator[Path]:
    if folder is not None:
        try:
            folder.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise UsageError(
                f"--folder {folder}: {error.strerror}. Choose another folder"
            ) from None
        yield folder
        return
    with TemporaryDirectory() as temporary_folder:
        yield Path(temporary_folder)
