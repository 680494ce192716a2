"""Builds firmware.c, runs it in QEMU, and sends it signed images and keys over its serial line."""

from __future__ import annotations

import argparse
import json
import struct
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

HERE = Path(__file__).parent
PIECE = 200


class Status(NamedTuple):
    """The firmware's answer; updater.h and agent.h explain `result` and `fault`."""

    result: int
    version: int
    on_trial: int
    fault: int
    inferences: int


def build(agent: Path, program: Path) -> None:
    """Link the firmware with the folder that `tinymlaas agent` has written, without its client."""
    sources = [agent / f"{name}.c" for name in ("updater", "slots", "module", "p256", "sha256")]
    flags = ["-mthumb", "-mcpu=cortex-m4", "-Os", "-Wall", "-DTINYMLAAS_WITHOUT_LWM2M"]
    files = ["-I", agent, "-T", HERE / "firmware.ld", HERE / "firmware.c", *sources, "-o", program]
    subprocess.run(["arm-none-eabi-gcc", "-nostartfiles", *flags, *map(str, files)], check=True)


def show(board: subprocess.Popen[bytes], images: list[bytes], key_lists: list[str]) -> None:
    """Install an image, a forgery, one that crashes, and any that need the `key_lists`."""
    first, second, *later = images

    def ask(command: bytes) -> Status:
        if board.stdin is None or board.stdout is None:
            raise ValueError("the board has no serial line")
        board.stdin.write(command)
        board.stdin.flush()
        return Status(*map(int, board.stdout.readline().split()))

    def install(image: bytes) -> Status:
        for at in range(0, len(image), PIECE):
            piece = image[at : at + PIECE]
            status = ask(
                b"W" + struct.pack("<IB?", at, len(piece), at + PIECE >= len(image)) + piece
            )
            if status.result:
                return status
        status = ask(b"A")
        return status if status.result else ask(b"I")

    print("blank:", ask(b""))
    print("first image:", install(first))
    print("three inferences:", [ask(b"I") for _ in range(3)][-1])
    print("forged image:", install(bytes([second[0] ^ 1]) + second[1:]))
    print("second image:", install(second))
    print("three crashes:", [ask(b"X") for _ in range(3)][-1])
    for image in later:
        print("image of a new key:", install(image))
        for key_list in key_lists:
            print("key list:", ask(b"K" + bytes.fromhex(key_list)))
        print("that image again:", install(image))


def main() -> None:
    """Run the example."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("agent", "first", "second"):
        parser.add_argument(name, type=Path)
    parser.add_argument("third", type=Path, nargs="?", help="signed by a key of --keys")
    parser.add_argument("--keys", type=Path, help="what 'tinymlaas devices keys --json' prints")
    given = parser.parse_args()
    images = [path.read_bytes() for path in (given.first, given.second, given.third) if path]
    key_lists = json.loads(given.keys.read_text())["lists"] if given.keys else []
    with TemporaryDirectory() as folder:
        program = Path(folder) / "firmware.elf"
        build(given.agent, program)
        command = ["qemu-system-arm", "-M", "mps2-an386", "-display", "none", "-nic", "none"]
        command += ["-serial", "stdio", "-kernel", str(program)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as board:
            try:
                show(board, images, key_lists)
            finally:
                board.kill()


if __name__ == "__main__":
    main()
