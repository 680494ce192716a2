"""The agent's C code in a process of its own, with simulated time, flash and network."""

from __future__ import annotations

import struct
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from aiocoap import Code, Message, Type
from aiocoap.optiontypes import BlockOption

from tinymlaas.devices.simulation import AGENT, key_as_hex
from tinymlaas.module.signing.keys import LocalSigner, PublicKey

FLASH_BYTES = 2 * 65536 + 2 * 256
SIGNER = LocalSigner.generate()
CUT = 42  # what the process ends with when power is cut
SANITIZERS = ("-fsanitize=address,undefined", "-fno-sanitize-recover=all")


def compile_bench(folder: Path, *flags: str, port: Path | None = None, agent: Path = AGENT) -> Path:
    """Compile an agent and the bench, or another `port`, with sanitizers; return the program."""
    program = folder / "bench"
    sources = [port or Path(__file__).with_name("bench.c"), *sorted(agent.glob("*.c"))]
    command = [
        "gcc",
        "-std=gnu11",
        "-O1",
        "-g1",  # a sanitizer's report needs only lines, and tracking variables is slow
        "-Wall",
        "-Werror",
        *SANITIZERS,
        f"-I{agent}",
        *sources,
    ]
    subprocess.run([*command, *flags, "-o", program], check=True)
    return program


class PowerCut(Exception):
    """The device has lost its power, as was asked."""


@dataclass
class Device:
    """A device, and the server's side of its line.

    `port` has the bench's settings, without their prefix; `calls` what the firmware was asked.
    """

    program: Path
    flash: Path
    key: PublicKey
    port: dict[str, object] = field(default_factory=dict)
    calls: list[tuple[bytes, bytes]] = field(default_factory=list)
    sent: list[bytes] = field(default_factory=list)
    number: int = 0

    def __post_init__(self) -> None:
        if not self.flash.exists():
            self.flash.write_bytes(b"\xff" * (2 * FLASH_BYTES if self.port else FLASH_BYTES))
        self.start()

    def start(self) -> None:
        """Switch it on, or off and on again."""
        self.stop()
        command = [str(self.program), str(self.flash), key_as_hex(self.key)]
        settings = {f"BENCH_{name.upper()}": str(value) for name, value in self.port.items()}
        settings["ASAN_OPTIONS"] = "detect_leaks=0"  # the agent has no heap
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, env=settings)
        self.sent.clear()

    def stop(self) -> None:
        process = getattr(self, "process", None)
        if process is not None:
            process.stdin.close()
            process.wait()
            process.stdout.close()

    def tell(self, kind: bytes, content: bytes) -> int:
        """Send a message of the bench's protocol; keep what the device sends, return its number."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(kind + struct.pack("<I", len(content)) + content)
        self.process.stdin.flush()
        while True:
            head = self.process.stdout.read(5)
            if len(head) < 5:
                status = self.process.wait()
                assert status == CUT, f"the agent ended with {status}"
                raise PowerCut
            data = self.process.stdout.read(struct.unpack("<I", head[1:])[0])
            if head[:1] == b"r":
                return int.from_bytes(data, "little")
            if head[:1] == b"s":
                self.sent.append(data)
            else:
                self.calls.append((head[:1], data))

    def set(self, kind: bytes, number: int) -> int:
        return self.tell(kind, struct.pack("<i", number))

    def after(self, seconds: int) -> int:
        return self.tell(b"t", struct.pack("<I", seconds))

    def infer(self) -> int:
        """Run one inference; return the version of the module that did it, 0 if there is none."""
        return self.tell(b"i", b"\0" * 4)

    def crash_in_module(self, data: bytes = bytes(4)) -> None:
        """Infer on an input that ends the process, and start again."""
        with pytest.raises(AssertionError, match="the agent ended with"):
            self.tell(b"I", data)
        self.start()

    def cut_power_after(self, operations: int) -> None:
        self.tell(b"c", struct.pack("<I", operations))

    def messages(self) -> Iterator[Message]:
        """Take what the device has sent."""
        while self.sent:
            yield Message.decode(self.sent.pop(0))

    def register(self) -> str:
        """Let it register; return its query and links."""
        self.after(1)
        (request,) = self.messages()
        assert request.opt.uri_path == ("rd",)
        answer = Message(code=Code.CREATED)
        answer.opt.location_path = ("rd", "a7")
        self.answer(request, answer)
        return "&".join(request.opt.uri_query) + " " + request.payload.decode()

    def answer(self, request: Message, answer: Message) -> None:
        answer.mtype, answer.mid, answer.token = Type.ACK, request.mid, request.token
        self.tell(b"d", answer.encode())

    def ask(self, code: Code, path: str, payload: bytes = b"", **options: object) -> Message:
        """Ask as the server does; return the answer."""
        self.number += 1
        request = Message(code=code, payload=payload)
        request.mtype, request.mid, request.token = Type.CON, self.number, b"srv"
        request.opt.uri_path = tuple(path.split("/"))
        for name, value in options.items():
            setattr(request.opt, name, value)
        self.sent.clear()
        self.tell(b"d", request.encode())
        answers = [m for m in self.messages() if m.mid == self.number and m.token == b"srv"]
        assert len(answers) == 1, answers
        return answers[0]

    def read(self, path: str) -> str:
        answer = self.ask(Code.GET, path)
        assert answer.code == Code.CONTENT, (path, answer.code)
        return answer.payload.decode()

    def push(self, image: bytes, size: int = 5, kind: int = 42, path: str = "9/0/2") -> Code:
        """Send a package in blocks of 16 << `size` bytes; return the last answer's code."""
        step = 16 << size
        for start in range(0, len(image), step):
            more = start + step < len(image)
            block = BlockOption.BlockwiseTuple(start // step, more, size)
            part = image[start : start + step]
            answer = self.ask(Code.PUT, path, part, block1=block, content_format=kind)
            if answer.code != Code.CONTINUE:
                break
        return answer.code

    def install(self, image: bytes, kind: int = 42) -> None:
        """Push, install and activate."""
        assert self.push(image, kind=kind) == Code.CHANGED, self.read("9/0/9")
        for resource in ("4", "10"):
            assert self.ask(Code.POST, f"9/0/{resource}").code == Code.CHANGED

    def settle(self) -> int:
        """Let it test a module that is on trial; return the version that runs then."""
        self.infer()
        self.after(1)
        return self.infer()

    def run(self, inferences: int = 10) -> int:
        """Infer so often, which by default ends a trial; return the version that runs then."""
        for _ in range(inferences):
            self.infer()
        self.after(1)
        return int(self.read("26241/0/9"))

    def adopt(self, image: bytes) -> None:
        """Install a module, and see it through its trial."""
        self.install(image)
        self.settle()
        self.run()

    def standing(self) -> tuple[int, ...]:
        """Return the running version, Trial, Fault and Fault Version."""
        return tuple(int(self.read(f"26241/0/{number}")) for number in (9, 19, 22, 23))
