"""``tinymlaas agent`` upgrades a folder in place, and loses nothing of the user's."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.integration.devices.esp32.chip import build_firmware
from tests.integration.devices.lives.product import write_jolt_model
from tests.integration.devices.lives.releases import RELEASES, Release
from tests.support.cli.runner import Cli
from tests.support.optional import optional
from tinymlaas.module.signing.keys import LocalSigner, PublicKey

BOARD = ("--board", "nucleo-f446re")
REGIONS_FILE = "tinymlaas_flash.ld"
KEPT_FILES = ("port.c", "agent_options.h", REGIONS_FILE, "keys.h")


@pytest.fixture(scope="module")
def user(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    """A user with the updatable modules first-host.zip and second-host.zip."""
    user = Cli(tmp_path_factory.mktemp("upgrade"), caches)
    write_jolt_model(user.home / "net.onnx", 2.0)
    for name in ("first", "second"):
        words = ("--board", "host", "--compiler", "native", "--first", "--updatable", "-o", ".")
        assert user("compile", "net.onnx", "--name", name, *words).status == 0
    return user


def read_folder(folder: Path) -> dict[str, bytes]:
    paths = (path for path in folder.rglob("*") if path.is_file())
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}


def write_agent(user: Cli, folder: Path, *options: str | Path) -> dict[str, bytes]:
    ran = user("agent", folder, *options)
    assert ran.status == 0, ran.err
    return read_folder(folder)


def edit(folder: Path, *names: str) -> None:
    for name in names:
        with (folder / name).open("ab") as file:
            file.write(b"# mine\n" if name.endswith(".csv") else b"/* mine: \xe4 */\r\n")


def has_key(header: bytes, key: PublicKey) -> bool:
    return key.point.hex().encode() in b"".join(re.findall(rb"0x(\w\w)", header))


@pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit)
def test_folder_of_a_release_gets_todays_files_and_keeps_the_users(
    user: Cli, release: Release, tmp_path: Path
) -> None:
    folder = tmp_path / "agent"
    today = write_agent(user, folder, *BOARD)
    if not release.extract(tmp_path / "release"):
        pytest.skip(optional("this checkout has no history"))
    for path in folder.glob("*.[ch]"):
        if path.name not in KEPT_FILES:
            path.unlink()
    for path in (tmp_path / "release").glob("*.[ch]"):
        shutil.copy(path, folder)
    edit(folder, *KEPT_FILES, "coap.c", "my_driver.c")
    before = read_folder(folder)

    ran = user("agent", folder)

    assert (ran.status, ran.err) == (0, "")
    ours = {name: content for name, content in today.items() if name not in KEPT_FILES}
    users = {name: before[name] for name in (*KEPT_FILES, "my_driver.c")}
    different = {name for name in before.keys() - users if before[name] != ours.get(name)}
    copies = {f"backup-1/{name}.bak": before[name] for name in different}
    assert read_folder(folder) == ours | users | copies
    actions = dict.fromkeys(KEPT_FILES, "kept") | dict.fromkeys(ours.keys() - before, "added")
    actions |= {name: "replaced" if name in ours else "removed" for name in different}
    assert {f"{action} {folder / name}" for name, action in actions.items()} < {
        *ran.out.split("\n")
    }


def test_command_that_wrote_a_folder_upgrades_it_and_keeps_earlier_copies(
    user: Cli, tmp_path: Path
) -> None:
    options = (*BOARD, "--bin-safe")
    before = write_agent(user, tmp_path, *options)
    assert "is up to date" in user("agent", tmp_path, *options).out
    assert read_folder(tmp_path) == before
    for _ in range(2):
        edit(tmp_path, "slots.c")
        after = write_agent(user, tmp_path, *options)
    assert after.keys() - before == {"backup-1/slots.c.bak", "backup-2/slots.c.bak"}


@pytest.mark.parametrize(
    ("first_options", "options", "named"),
    [
        (BOARD, ("--board", "nucleo-l4r5zi"), "--board would have to change port.c"),
        ((), BOARD, "--board would have to change port.c"),
        (BOARD, ("--bin-safe",), "--bin-safe would have to change"),
        (BOARD, (*BOARD, "--bin-safe"), "--bin-safe would have to change"),
        ((), ("--for", "first-host.zip"), "--for would have to change agent_options.h"),
        ((), ("--esp32", "--for", "first-host.zip"), "name a new folder"),
        ((), ("--key", "missing.pub"), "missing.pub"),
    ],
)
def test_option_that_contradicts_a_kept_file_is_refused_and_changes_nothing(
    user: Cli, tmp_path: Path, first_options: tuple[str, ...], options: tuple[str, ...], named: str
) -> None:
    write_agent(user, tmp_path, *first_options)
    edit(tmp_path, "slots.c")
    before = read_folder(tmp_path)
    ran = user("agent", tmp_path, *options)
    assert (ran.status != 0, read_folder(tmp_path)) == (True, before)
    assert named in ran.err


def test_folder_that_is_not_an_agents_is_refused(user: Cli, tmp_path: Path) -> None:
    edit(tmp_path, "slots.c", "agent.h", "port.c")
    before = read_folder(tmp_path)
    assert "it is not empty" in user("agent", tmp_path).err
    assert read_folder(tmp_path) == before


def test_users_file_with_the_name_of_a_retired_one_stays(user: Cli, tmp_path: Path) -> None:
    write_agent(user, tmp_path)
    (tmp_path / "journal.h").write_text('#include "agent.h"\nvoid log(struct tinymlaas_agent *);\n')
    before = read_folder(tmp_path)
    assert write_agent(user, tmp_path) == before


@pytest.mark.parametrize("is_bin_safe", [False, True])
def test_missing_linker_script_is_added_only_if_it_agrees_with_the_port(
    user: Cli, tmp_path: Path, is_bin_safe: bool
) -> None:
    script = write_agent(user, tmp_path, *BOARD, *["--bin-safe"] * is_bin_safe)[REGIONS_FILE]
    (tmp_path / REGIONS_FILE).unlink()
    assert write_agent(user, tmp_path, *BOARD).get(REGIONS_FILE) == (
        None if is_bin_safe else script
    )


@pytest.mark.parametrize(
    ("array", "option"), [("tinymlaas_trusted[]", "--root"), ("tinymlaas_root[64]", "--key")]
)
def test_key_that_cannot_be_read_is_replaced_only_by_its_own_option(
    user: Cli, tmp_path: Path, array: str, option: str
) -> None:
    folder = tmp_path / "agent"
    key = tmp_path / "other.pub"
    key.write_bytes(LocalSigner.generate().public_key.pem)
    header = write_agent(user, folder)["keys.h"].decode()
    (folder / "keys.h").write_text(header.replace(array, array.replace("[", " [")))
    before = read_folder(folder)
    ran = user("agent", folder, option, key)
    assert "cannot read the keys" in ran.err
    assert (ran.status != 0, read_folder(folder)) == (True, before)
    root = tmp_path / "root.pub"
    root.write_bytes(LocalSigner.generate().public_key.pem)
    assert write_agent(user, folder, "--key", key, "--root", root)["keys.h"] != before["keys.h"]


def test_keys_stay_unless_their_option_gives_others(user: Cli, tmp_path: Path) -> None:
    folder = tmp_path / "agent"
    keys = {name: LocalSigner.generate().public_key for name in ("key", "root", "next")}
    for name, key in keys.items():
        (tmp_path / f"{name}.pub").write_bytes(key.pem)
    own_header = write_agent(user, folder)["keys.h"]
    for option, name, expected in (
        ("--key", "key", {"key"}),
        ("--root", "root", {"key", "root"}),
        ("--key", "next", {"next", "root"}),
    ):
        header = write_agent(user, folder, option, tmp_path / f"{name}.pub")["keys.h"]
        assert {name for name, key in keys.items() if has_key(header, key)} == expected
    assert (folder / "backup-1/keys.h.bak").read_bytes() == own_header
    assert "does not have your present keys" in user("agent", folder).err
    assert (folder / "keys.h").read_bytes() == header
    (folder / "keys.h").unlink()
    assert write_agent(user, folder)["keys.h"] == own_header


def test_upgrade_on_a_machine_without_keys_makes_none(user: Cli, cli: Cli, tmp_path: Path) -> None:
    before = write_agent(user, tmp_path / "agent")
    assert "does not have your present keys" in cli("agent", tmp_path / "agent").err
    assert read_folder(tmp_path / "agent") == before
    assert not list(cli.home.rglob("*.key"))


def test_module_stays_unless_another_is_given(user: Cli, tmp_path: Path) -> None:
    folder = tmp_path / "agent"
    first = write_agent(user, folder, "--for", "first-host.zip")
    assert write_agent(user, folder) == first
    after = write_agent(user, folder, "--for", "second-host.zip")
    second = write_agent(user, tmp_path / "new", "--for", "second-host.zip")
    assert {name: after[name] for name in after if not name.startswith("backup")} == second
    assert after["backup-1/updatable/first_code.c.bak"] == first["updatable/first_code.c"]
    subprocess.run(["gcc", "-fsyntax-only", "-I.", "port.c"], cwd=folder, check=True)


def test_esp32_component_of_the_first_release_needs_its_module(user: Cli, tmp_path: Path) -> None:
    """That release's header for the module lacks a macro which today's port uses."""
    today = write_agent(user, tmp_path, "--esp32", "--for", "first-host.zip")
    header = "src/tinymlaas/esp_model.h"
    (tmp_path / header).write_bytes(re.sub(rb".*_ESP_ARENA_BYTES.*", b"", today[header]))
    before = read_folder(tmp_path)
    ran = user("agent", tmp_path)
    assert "give the module as --for" in ran.err
    assert (ran.status != 0, read_folder(tmp_path)) == (True, before)
    assert write_agent(user, tmp_path, "--for", "first-host.zip")[header] == today[header]


def test_esp32_component_with_its_arena_in_psram_refuses_a_module_without(
    user: Cli, tmp_path: Path
) -> None:
    write_agent(user, tmp_path, "--esp32", "--for", "first-host.zip")
    with (tmp_path / "src/tinymlaas/agent_options.h").open("a") as options:
        options.write("#define TINYMLAAS_ALLOCATED_ARENA\n")
    before = read_folder(tmp_path)
    ran = user("agent", tmp_path, "--for", "second-host.zip")
    assert "TINYMLAAS_ALLOCATED_ARENA needs a module for PSRAM" in ran.err
    assert (ran.status != 0, read_folder(tmp_path)) == (True, before)


def test_esp32_component_keeps_its_options_and_partitions(user: Cli, tmp_path: Path) -> None:
    folder = tmp_path / "component"
    write_agent(user, folder, "--esp32", "--for", "first-host.zip")
    kept_files = ("src/tinymlaas/agent_options.h", "examples/idf_mqtt/partitions.csv")
    edit(folder, *kept_files)
    before = read_folder(folder)
    edit(folder, "src/tinymlaas/esp_port.c")
    after = write_agent(user, folder)
    assert b"mine" in after.pop("backup-1/src/tinymlaas/esp_port.c.bak")
    assert after == before

    table = tmp_path / "other.csv"
    table.write_text("ota_0, app, ota_0, 0x10000, 1M\ntinymlaas, data, 0x40, 0x200000, 64K\n")
    ran = user("agent", folder, "--for", "second-host.zip", "--partitions", table)
    assert "--partitions would have to change" in ran.err
    after = write_agent(user, folder, "--for", "second-host.zip")
    assert all(after[name] == before[name] for name in kept_files)
    assert not [name for name in after if name.startswith("src/") and "first" in name]
    build_firmware(folder, tmp_path / "build")

    (folder / kept_files[1]).write_text(table.read_text().replace("64K", "4K"))
    assert "--for would have to change" in user("agent", folder, "--for", "first-host.zip").err
