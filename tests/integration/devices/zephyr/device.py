"""A device made of the Zephyr module's C and a stand-in for Zephyr (stand_in.c).

Its CoAP answers copy Zephyr 4.1's subsys/net/lib/lwm2m/lwm2m_message_handling.c: `select_reader`
refuses unknown content formats, and `handle_request` has a fixed table of errors without 5.03.
"""

from __future__ import annotations

import contextlib
import errno
import re
import struct
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from aiocoap import Code, Message

from tests.integration.devices.others import confirmable, reply
from tests.support.devices.lines import Line, pumping
from tinymlaas.client.fleet.agent_export import export_agent_sources
from tinymlaas.devices.simulation import AGENT
from tinymlaas.module.signing.keys import PublicKey

HERE = Path(__file__).parent
MODULE = HERE.parents[3] / "zephyr"
FLASH_BYTES = 1 << 20
READ, WRITE, EXECUTE = 1, 6, 16
FIXED, MAPPED = "fixed_partitions", "zephyr_mapped_partition"  # the kinds of partitions
Partitions = dict[str, tuple[int, int]]

_CODES = {
    errno.ENOENT: Code.NOT_FOUND,
    errno.EPERM: Code.METHOD_NOT_ALLOWED,
    errno.EEXIST: Code.BAD_REQUEST,
    errno.EFAULT: Code.REQUEST_ENTITY_INCOMPLETE,
    errno.EFBIG: Code.REQUEST_ENTITY_TOO_LARGE,
    errno.ENOTSUP: Code.NOT_IMPLEMENTED,
    errno.ECANCELED: Code.NOT_ACCEPTABLE,
}
_OPAQUE, _TLV = 42, 11542


def _cmake_text(*, lwm2m: bool) -> str:
    lines = (MODULE / "CMakeLists.txt").read_text().splitlines()
    return "\n".join(each for each in lines if lwm2m or "ifdef(CONFIG_TINYMLAAS_LWM2M" not in each)


def compiler(
    folder: Path, partitions: Partitions, key: PublicKey, *, lwm2m: bool = True, kind: str = FIXED
) -> list[str]:
    """Return the start of a gcc command for the module's sources, with headers in `folder`."""
    export_agent_sources(folder / "exported", None, [key])
    (folder / "exported" / "keys.h").rename(folder / "trusted_keys.h")
    for source in MODULE.rglob("*.[ch]"):
        for name in re.findall(r"#include <((?:zephyr/|lwm2m_).*)>", source.read_text()):
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text('#include "stand_in.h"\n')
    definitions = ["_GNU_SOURCE", 'TINYMLAAS_CORE="host"']
    definitions += [f"IS_{name}={name == kind:d}" for name in (FIXED, MAPPED)]
    definitions += re.findall(r"\bTINYMLAAS_WITH\w+", _cmake_text(lwm2m=lwm2m))
    definitions += ["CONFIG_TINYMLAAS_LWM2M", "TINYMLAAS_PSA"] * lwm2m  # PSA comes with DTLS
    for label, (start, size) in partitions.items():
        definitions += [f"{label}_AT={start}", f"{label}_BYTES={size}"]
    includes = [f"-I{path}" for path in (folder, HERE, AGENT, MODULE / "include")]
    return ["gcc", "-Wall", "-Werror", *includes, *(f"-D{each}" for each in definitions)]


def build(
    folder: Path,
    partitions: Partitions,
    key: PublicKey,
    *,
    lwm2m: bool = True,
    updatable: Path | None = None,
) -> Path:
    """Compile the sources that the module's CMake file names; return the program.

    `updatable` is the value of CONFIG_TINYMLAAS_UPDATABLE_MODULE.
    """
    names = re.findall(r"(\$\{agent\}|src)/(\w+\.c)", _cmake_text(lwm2m=lwm2m))
    sources = [(MODULE / "src" if place == "src" else AGENT) / name for place, name in names]
    command = [*compiler(folder, partitions, key, lwm2m=lwm2m), *sources, HERE / "stand_in.c"]
    if updatable:
        command += ["-DTINYMLAAS_WEIGHTS_ONLY", f"-I{updatable}", *updatable.glob("*.c")]
    subprocess.run([*command, "-lmbedcrypto", "-o", folder / "device"], check=True)
    return folder / "device"


class Firmware:
    """The running program. Its flash is a file, which is erased if it is new."""

    def __init__(self, program: Path, flash: Path, *options: str) -> None:
        if not flash.exists():
            flash.write_bytes(b"\xff" * FLASH_BYTES)
        self.process = subprocess.Popen(
            [program, flash, *options], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.has_news = False
        self._lock = threading.Lock()

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()

    def say(self, line: str) -> str:
        assert self.process.stdin
        assert self.process.stdout
        with self._lock:
            print(line, file=self.process.stdin, flush=True)
            return self.process.stdout.readline().rstrip("\n")

    def ask(
        self, command: str, path: str = "0/0", data: bytes = b"", offset: int = 0, last: bool = True
    ) -> tuple[int, bytes]:
        """Return the errno and the data that a command gives; `path` is object and resource."""
        line = f"{command} {path.replace('/', ' ')} {offset} {last:d} {data.hex()}"
        error, news, answer = self.say(line).split(" ")
        self.has_news |= news == "1"
        return int(error), bytes.fromhex(answer)

    def number(self, path: str) -> int:
        error, value = self.ask("read", path)
        assert error == 0
        return int.from_bytes(value)

    def resources(self, object_id: int) -> dict[int, int]:
        """Return the permissions of an object's resources; none if it is not the module's."""
        listed = self.ask("list", f"{object_id}/0")[1]
        return dict(zip(listed[::2], listed[1::2], strict=True))


class Client:
    """Registers a firmware with a server, and lets it infer all the time.

    The first `busy` writes get the answer of a slot that is in use. `written` has the paths that
    took a package, and `foreign` the requests for objects that are not the module's.
    """

    def __init__(self, name: str, firmware: Firmware, busy: int = 0) -> None:
        self.name, self.firmware, self.busy = name, firmware, busy
        self.written: list[str] = []
        self.foreign: list[str] = []
        self._location = ""

    @contextlib.contextmanager
    def running(self, port: int) -> Iterator[Client]:
        self._line, stopped = Line(port), threading.Event()
        objects = (9, 26241, 26242) if self.firmware.resources(26242) else (9, 26241)
        links = ",".join(f"</{each}/0>" for each in objects).encode()
        self._line.send(confirmable(Code.POST, "rd", uri_query=[f"ep={self.name}"], payload=links))
        inferring = threading.Thread(target=self._infer, args=(stopped,))
        with self._line.socket, pumping({self._line.socket: self._receive}):
            inferring.start()
            try:
                yield self
            finally:
                stopped.set()
                inferring.join()

    def _infer(self, stopped: threading.Event) -> None:
        while not stopped.wait(0.05):
            self.firmware.ask("infer", data=bytes(4))
            if self.firmware.has_news and self._location:
                self.firmware.has_news = False
                self._line.send(confirmable(Code.POST, self._location))

    def _receive(self) -> None:
        message = Message.decode(self._line.receive(0))
        if message.code.is_request():
            code, more = self._answer(message)
            reply(self._line, message, code, **more)
        elif message.code == Code.CREATED:
            self._location = "/".join(message.opt.location_path)

    def _answer(self, asked: Message) -> tuple[Code, dict[str, object]]:
        object_id, _, *rest = asked.opt.uri_path
        path = "/".join((object_id, *rest))
        if not (resources := self.firmware.resources(int(object_id))):
            self.foreign.append(path)
            return Code.NOT_FOUND, {}
        if asked.code == Code.GET and rest:
            error, value = self.firmware.ask("read", path)
            return _CODES[error] if error else Code.CONTENT, {"payload": value}
        if asked.code == Code.GET:
            readable = [number for number, allowed in resources.items() if allowed == READ]
            values = {n: self.firmware.ask("read", f"{object_id}/{n}")[1] for n in readable}
            tlv = b"".join(struct.pack(">BBH", 0xD0, n, len(v)) + v for n, v in values.items())
            return Code.CONTENT, {"payload": tlv, "content_format": _TLV}
        if asked.code == Code.POST:
            error = self.firmware.ask("execute", path, asked.payload)[0]
            return _CODES[error] if error else Code.CHANGED, {}
        return self._write(path, asked)

    def _write(self, path: str, asked: Message) -> tuple[Code, dict[str, object]]:
        block = asked.opt.block1
        if asked.opt.content_format != _OPAQUE:
            return Code.UNSUPPORTED_CONTENT_FORMAT, {}
        if self.busy:
            self.busy, self.firmware.has_news = self.busy - 1, True
            return _CODES[errno.ECANCELED], {}
        if error := self.firmware.ask("write", path, asked.payload, block.start, not block.more)[0]:
            return _CODES[error], {}
        if not block.more:
            self.written.append(path)
        return Code.CONTINUE if block.more else Code.CHANGED, {"block1": block}
