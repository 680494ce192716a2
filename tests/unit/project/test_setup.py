"""The set-up scripts, with fakes for all that would change the machine or reach the network."""

from __future__ import annotations

import os
import shutil
import subprocess
import tomllib
import venv
from pathlib import Path

import pytest

from tests.support.project.project import ROOT, copy

FILES = ["pyproject.toml", "constraints.txt"]
FILES += [f"scripts/{name}" for name in ("setup.sh", "system-packages.sh", "system-packages.txt")]
FILES += ["scripts/setup-checks.sh", "scripts/setup-output.sh"]
LIST = (ROOT / "scripts" / "system-packages.txt").read_text()


def listed(text: str) -> set[str]:
    """The Debian packages in a part of the list that are always installed."""
    return {line.strip() for line in text.splitlines() if line.strip() and line[0] not in "#?!["}


REQUIRED = listed(LIST)

# Each fake notes its call in the file `calls`.
NOTE = 'echo "$(basename "$0") $*" >>"$CALLS"\n'
DPKG_QUERY = """
for package in "$@"; do
  case " $MISSING " in *" $package "*) ;; *) echo "$package install ok installed" ;; esac
done
"""
APT_GET = NOTE + '[ "$DEBIAN_FRONTEND" = noninteractive ] || exit 98\n[ ! -t 0 ] || exit 97\n'
DF = """
echo "Filesystem 1024-blocks Used Available Capacity Mounted on"
echo "/dev/a 1 1 ${FREE_KB:-99000000} 1% ${HOME_MOUNT:-/}"
echo "/dev/a 1 1 ${FREE_KB:-99000000} 1% /"
"""
# A Python that makes environments of itself, and whose pip does nothing but say so.
PYTHON = (
    NOTE
    + """
case "$*" in
  "--version") echo "Python 3.11.99" ;;
  *version_info*) exit "${TOO_OLD:-0}" ;;
  *"import ensurepip, venv") exit "${NO_VENV:-0}" ;;
  "-m venv --clear "*.venv)
    rm -rf .venv; mkdir -p .venv/bin; cp "$0" .venv/bin/python
    case $PWD in # as pip writes its scripts (pip/_vendor/distlib/scripts.py, _build_shebang)
      *" "*) printf '#!/bin/sh\\nexec "%s"\\n' "$PWD/.venv/bin/python" ;;
      *) echo "#!$PWD/.venv/bin/python" ;;
    esac >.venv/bin/pip ;;
  "-m pip config list") echo "${PIP_CONFIGURED:-}" ;;
  "-m uv "*) [ -z "${UV_FAILS:-}" ] || exit 1 ;;&
  *"--editable"*) touch .venv/bin/tinymlaas; chmod +x .venv/bin/tinymlaas; exit "${PIP_FAILS:-0}" ;;
esac
"""
)


class Machine:
    """A copy of the scripts and a PATH of fakes in front of the real one."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.project = copy([Path(name) for name in FILES], folder / "project")
        self.bin = folder / "bin"
        self.bin.mkdir()
        self.fake("dpkg-query", DPKG_QUERY)
        self.fake("apt-get", APT_GET)
        self.fake("apt-cache", "exit 100")
        self.fake("id", "echo 0")
        self.fake("sudo", NOTE + "exit 1")
        self.fake("python3", PYTHON)
        self.fake("bwrap", 'exit "${NO_NAMESPACES:-0}"')
        self.fake("df", DF)
        self.fake("update-rc.d", NOTE)

    def fake(self, name: str, text: str) -> None:
        path = self.bin / name
        path.write_text(f"#!/bin/bash\n{text}\n")
        path.chmod(0o755)

    def run(
        self, script: str = "setup.sh", *arguments: str, **environment: str
    ) -> subprocess.CompletedProcess[str]:
        (self.folder / "calls").unlink(missing_ok=True)
        environment = {
            "PATH": f"{self.bin}{os.pathsep}/usr/bin{os.pathsep}/bin",
            "HOME": str(self.folder / "home"),
            "CALLS": str(self.folder / "calls"),
            "MISSING": "",
            "SYSTEM_ROOT": str(self.folder),
            **environment,
        }
        return subprocess.run(
            ["bash", str(self.project / "scripts" / script), *arguments],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            cwd="/",
        )

    def calls(self, program: str) -> list[str]:
        path = self.folder / "calls"
        lines = path.read_text().splitlines() if path.exists() else []
        return [line for line in lines if line.startswith(program)]


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def error_of(result: subprocess.CompletedProcess[str]) -> str:
    assert result.returncode == 1, result.stderr
    last = result.stderr.splitlines()[-1]
    assert last.startswith("setup: error: ")
    return last


def test_setup_package_list_is_complete() -> None:
    assert {
        "gcc-arm-none-eabi",
        "qemu-system-arm",
        "gcc-avr",
        "gcc-riscv64-unknown-elf",
    } <= REQUIRED


def test_laptop_setup_installs_only_what_the_demo_needs(machine: Machine) -> None:
    assert machine.run("setup.sh", "laptop", MISSING=" ".join(REQUIRED)).returncode == 0
    (install,) = [call for call in machine.calls("apt-get") if " install " in call]
    packages = install.partition("--no-install-recommends ")[2].split()
    assert set(packages) == listed(LIST.partition("[motion]")[0])
    assert {"gcc-arm-none-eabi", "qemu-system-arm", "bubblewrap"} <= set(packages)
    pip = [call for call in machine.calls("python") if " pip install " in call]
    assert pip[-1].endswith("--editable .[laptop]")
    assert machine.run("setup.sh", "laptop").stderr == ""
    assert machine.calls("python") == [call for call in machine.calls("python") if "-m" not in call]


def test_full_setup_includes_laptop_setup_but_not_the_reverse(machine: Machine) -> None:
    machine.run("setup.sh", "laptop")
    everything = machine.run("setup.sh", MISSING="rabbitmq-server")
    assert everything.returncode == 0, everything.stderr
    assert "rabbitmq-server" in machine.calls("apt-get")[-1]
    assert [call for call in machine.calls("python") if "--editable .[laptop," in call]
    assert machine.run("setup.sh", "laptop", MISSING="rabbitmq-server").stderr == ""
    assert machine.calls("apt-get") == []


def test_pytorch_is_installed_only_when_asked_for_and_only_once(machine: Machine) -> None:
    machine.run("setup.sh")
    assert not [call for call in machine.calls("python") if "torch" in call]
    assert machine.run("setup.sh", "torch").returncode == 0
    (install,) = [call for call in machine.calls("python") if " pip install " in call]
    assert install.endswith("--constraint constraints.txt torch onnxscript mlflow-skinny")
    assert machine.run("setup.sh", "torch").stderr == ""
    assert "scripts/setup.sh torch" in (ROOT / "Makefile").read_text().partition("test-all: ")[2]


def test_farm_setup_adds_the_servers_to_the_laptop_setup(machine: Machine) -> None:
    assert machine.run("setup.sh", "farm", MISSING="rabbitmq-server chromium").returncode == 0
    assert machine.calls("apt-get")[-1].endswith("--no-install-recommends rabbitmq-server")
    assert any(
        call.endswith("--editable .[laptop,farm,sklearn]") for call in machine.calls("python")
    )


def test_motion_setup_adds_to_the_laptop_setup(machine: Machine) -> None:
    machine.run("setup.sh", "laptop")
    assert machine.run("setup.sh", "motion", MISSING="simavr chromium").returncode == 0
    assert machine.calls("apt-get")[-1].endswith("--no-install-recommends simavr")
    installed = [call.split()[-1] for call in machine.calls("python") if " pip install " in call]
    assert installed[-2:] == [".[sklearn]", "seglearn"]
    assert [machine.run("setup.sh", part).stderr for part in ("laptop", "motion")] == ["", ""]


def test_quick_test_setup_installs_no_server_or_extra_toolchain(machine: Machine) -> None:
    assert machine.run("setup.sh", "quick", MISSING=" ".join(REQUIRED)).returncode == 0
    packages = machine.calls("apt-get")[-1].partition("--no-install-recommends ")[2].split()
    assert set(packages) == listed(LIST.partition("[motion]")[0]) | {"git", "g++"}
    (install,) = [call for call in machine.calls("python") if "--editable" in call]
    assert "quantize" not in install, "TensorFlow alone takes 2 GB"


def test_unknown_setup_part_is_refused(machine: Machine) -> None:
    ran = machine.run("setup.sh", "desktop")
    assert ran.returncode == 2
    assert (
        "unknown argument desktop (laptop, demo, quick, farm, test, motion, containers, all, torch)"
        in ran.stderr
    )


def test_apt_is_not_asked_if_nothing_is_missing(machine: Machine) -> None:
    result = machine.run("system-packages.sh")
    assert result.returncode == 0
    assert machine.calls("apt-get") == []


# The units that Debian 12's packages, with what they depend on, install.
@pytest.mark.parametrize(
    ("package", "units"),
    [
        ("rabbitmq-server", {"rabbitmq-server.service", "epmd.service", "epmd.socket"}),
        ("openssh-server", {"ssh.service", "ssh.socket"}),
        ("mosquitto", {"mosquitto.service"}),
        ("prometheus", {"prometheus.service"}),
        ("simavr", set()),
    ],
)
def test_a_server_is_masked_before_it_is_installed(
    machine: Machine, package: str, units: set[str]
) -> None:
    machine.fake("apt-get", 'find "$SYSTEM_ROOT" -lname /dev/null -printf "masked %f\\n" >"$CALLS"')
    assert machine.run("system-packages.sh", MISSING=package).returncode == 0
    assert {line.split()[1] for line in machine.calls("masked")} == units


def test_servers_that_the_user_had_stay_as_they_were(machine: Machine) -> None:
    for file in ("lib/systemd/system/epmd.service", "etc/init.d/prometheus"):
        (machine.folder / file).parent.mkdir(parents=True)
        (machine.folder / file).touch()
    script = "$SYSTEM_ROOT/etc/init.d/rabbitmq-server"
    machine.fake("apt-get", f'[[ $* != *install* ]] || touch "{script}"')
    assert machine.run("system-packages.sh", MISSING="rabbitmq-server prometheus").returncode == 0
    assert os.listdir(machine.folder / "etc/systemd/system") == ["rabbitmq-server.service"]
    assert machine.calls("update-rc.d") == ["update-rc.d rabbitmq-server disable"]


@pytest.mark.parametrize(
    ("variables", "advice"),
    [
        ({"TOO_OLD": "1", "PYTHON": "python3"}, "Python 3.11 or newer is needed"),
        ({"FREE_KB": "2600000"}, "which has 2.6 GB free; make room"),
        (
            {"NO_NAMESPACES": "1", "NEEDS_SANDBOX": "true"},
            "docs/concepts/security-model.md#requirements",
        ),
    ],
)
def test_an_unfit_machine_gets_one_line_before_any_download(
    machine: Machine, variables: dict[str, str], advice: str
) -> None:
    ran = machine.run("setup.sh", "test", MISSING="cmake gcc", **variables)
    assert advice in error_of(ran)
    assert len(ran.stderr.splitlines()) == 1
    assert not [call for call in machine.calls("") if " install " in call or "apt" in call]


@pytest.mark.parametrize(
    "variables", [{"MISSING": "gcc"}, {"HOME_MOUNT": "/home"}, {"SKIP_DISK_CHECK": "1"}]
)
def test_disk_space_is_required_only_for_what_goes_onto_that_disk(
    machine: Machine, variables: dict[str, str]
) -> None:
    tight = {"FREE_KB": "2600000", "MISSING": "cmake gcc"}
    assert machine.run("setup.sh", "test", **tight | variables).returncode == 0


def test_missing_namespaces_are_named_first_and_stop_nothing(machine: Machine) -> None:
    ran = machine.run("setup.sh", "test", MISSING="cmake", NO_NAMESPACES="1")
    assert ran.returncode == 0
    assert "without the sandbox" in ran.stderr.splitlines()[0]


@pytest.mark.parametrize("status", [0, 100])
def test_apts_output_is_shown_only_on_failure(machine: Machine, status: int) -> None:
    machine.fake("apt-get", f"echo Unpacking; exit {status}")
    ran = machine.run("setup.sh", "demo", MISSING="gcc")
    assert ("Unpacking" in ran.stdout + ran.stderr) == bool(status)


@pytest.mark.parametrize(("missing", "extra"), [("gcc", "standalone"), ("", "laptop")])
def test_demo_without_root_takes_missing_tools_from_pip(
    machine: Machine, missing: str, extra: str
) -> None:
    machine.fake("id", "echo 1000")
    assert machine.run("setup.sh", "demo", MISSING=missing).returncode == 0
    assert machine.calls("apt-get") == []
    assert any(call.endswith(f"--editable .[{extra}]") for call in machine.calls("python"))


def test_demo_setup_needs_only_bash_and_posix_utilities(machine: Machine) -> None:
    for name in ("dpkg-query", "apt-get", "apt-cache", "bwrap"):
        (machine.bin / name).unlink()
    names = "awk basename bash cat chmod cksum cp cut dirname du grep head mkdir rm touch"
    for name in names.split():
        (machine.bin / name).symlink_to(shutil.which(name))
    ran = machine.run("setup.sh", "demo", PATH=str(machine.bin))
    assert ran.returncode == 0, ran.stderr
    assert "not found" not in ran.stderr
    assert any(call.endswith("--editable .[standalone]") for call in machine.calls("python"))


def test_root_installs_just_what_is_missing(machine: Machine) -> None:
    result = machine.run("system-packages.sh", MISSING="simavr gcc-avr")
    assert result.returncode == 0, result.stderr
    update, install = machine.calls("apt-get")
    assert update.endswith(" update")
    assert install.endswith("install --yes --no-install-recommends gcc-avr simavr")
    assert machine.calls("sudo") == []


def test_an_optional_package_comes_along_where_apt_has_it(machine: Machine) -> None:
    machine.fake("apt-cache", "exit 0")
    machine.run("system-packages.sh", MISSING="simavr qemu-system-riscv")
    assert machine.calls("apt-get")[-1].endswith("simavr qemu-system-riscv")
    assert machine.run("system-packages.sh", MISSING="qemu-system-riscv").returncode == 0
    assert machine.calls("apt-get") == []


def test_sudo_is_used_if_it_needs_no_password(machine: Machine) -> None:
    machine.fake("id", "echo 1000")
    machine.fake("sudo", NOTE + '[ "$1" = -n ] && shift\nexec "$@"')
    result = machine.run("system-packages.sh", MISSING="simavr")
    assert result.returncode == 0, result.stderr
    assert len(machine.calls("apt-get")) == 2
    assert all(call.startswith("sudo -n ") for call in machine.calls("sudo"))


def test_setup_without_root_or_sudo_prints_instructions(machine: Machine) -> None:
    machine.fake("id", "echo 1000")
    error = error_of(machine.run("system-packages.sh", MISSING="simavr"))
    assert "apt-get install simavr" in error
    assert machine.calls("apt-get") == []


def test_apt_failure_is_a_one_line_error(machine: Machine) -> None:
    machine.fake("apt-get", APT_GET + "exit 100")
    error = error_of(machine.run("system-packages.sh", MISSING="simavr"))
    assert "apt-get could not install: simavr" in error


def test_the_first_run_sets_up_and_the_second_does_nothing(machine: Machine) -> None:
    first = machine.run()
    assert first.returncode == 0, first.stderr
    installs = [call for call in machine.calls("python") if " pip install " in call]
    assert [call.split()[2] for call in installs] == ["pip", "pip", "uv"]
    assert all("--constraint constraints.txt" in call for call in installs)
    extras = "laptop,iree,emx,ethos-u,gpu,fpga,quantize,farm,devices,probe,standalone,"
    extras += "plot,examples,docs,deploy,dev"
    assert installs[2].endswith(f"--no-build-isolation --editable .[{extras}]")
    second = machine.run()
    assert (second.returncode, second.stderr) == (0, "")
    assert not [call for call in machine.calls("python") if "-m " in call]


@pytest.mark.parametrize(
    ("variables", "installers"),
    [
        ({"UV_FAILS": "1"}, ["uv", "pip"]),
        ({"PIP_CONFIGURED": "global.no-index='true'"}, ["pip"]),
        ({"PIP_CONFIGURED": "global.timeout='60'"}, ["uv"]),
    ],
)
def test_pip_installs_where_uv_fails_or_would_ignore_its_index(
    machine: Machine, variables: dict[str, str], installers: list[str]
) -> None:
    assert machine.run(**variables).returncode == 0
    installs = [call for call in machine.calls("python") if "--editable" in call]
    assert [call.split()[2] for call in installs] == installers


@pytest.mark.parametrize("name", ["pyproject.toml", "constraints.txt", "scripts/setup.sh"])
def test_a_change_is_installed_into_the_same_environment(machine: Machine, name: str) -> None:
    machine.run()
    path = machine.project / name
    path.write_text(path.read_text() + "\n# changed\n")
    machine.run()
    assert not [call for call in machine.calls("python") if "-m venv" in call]
    assert [call for call in machine.calls("python") if "--editable" in call]


def test_a_moved_folder_gets_a_new_environment(machine: Machine) -> None:
    machine.run()
    machine.project = machine.project.rename(machine.folder / "moved")
    assert machine.run().returncode == 0
    assert [call for call in machine.calls("python") if "-m venv" in call]


def test_a_clone_in_a_path_with_spaces_keeps_its_environment(machine: Machine) -> None:
    machine.project = machine.project.rename(machine.folder / "mes modèles")
    assert machine.run().returncode == 0
    assert machine.run().stderr == ""


def test_python_finds_a_clone_with_accents_in_the_c_locale(machine: Machine) -> None:
    machine.project = machine.project.rename(machine.folder / "modèles")
    machine.run()
    venv.create(machine.project / "real", symlinks=True)
    (packages,) = machine.project.glob("real/lib/*/site-packages")
    (machine.project / ".venv/lib").symlink_to(machine.project / "real/lib")
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]
    folders = [machine.project / f for f in settings["build"]["targets"]["wheel"]["dev-mode-dirs"]]
    for folder in folders:
        folder.mkdir(parents=True)
    (packages / "_tinymlaas.pth").write_text("\n".join(map(str, folders)), "utf-8")  # as hatchling
    (machine.project / ".venv/.tinymlaas-setup").unlink()
    machine.run()
    program = "import sys; print(*sys.path[-2:], sep='\\n')"
    command = [machine.project / "real/bin/python", "-Ic", program]
    found = subprocess.check_output(command, env={"LC_ALL": "C"})
    assert found.splitlines() == list(map(os.fsencode, folders))


@pytest.mark.parametrize(("system", "installed"), [("debian", True), ("ubuntu", False)])
def test_the_browser_is_not_installed_as_a_snap(
    machine: Machine, tmp_path: Path, system: str, installed: bool
) -> None:
    (release := tmp_path / "os-release").write_text(f"NAME=Linux\nID={system}\n")
    machine.run("system-packages.sh", MISSING="simavr chromium", OS_RELEASE=str(release))
    assert ("chromium" in machine.calls("apt-get")[-1].split()) == installed


def test_a_failed_install_is_tried_again(machine: Machine) -> None:
    assert "pip could not install" in error_of(machine.run(PIP_FAILS="1"))
    assert machine.run().returncode == 0
    assert [call for call in machine.calls("python") if "--editable" in call]


def test_old_python_is_a_one_line_error(machine: Machine) -> None:
    for name in ("python3.11", "python3.12", "python3.13", "python3.14"):
        machine.fake(name, "exit 1")
    error = error_of(machine.run(TOO_OLD="1"))
    assert "Python 3.11 or newer is needed" in error
    assert "3.11.99" in error


def test_a_chosen_python_that_is_too_old_is_named(machine: Machine) -> None:
    machine.fake("python3.9", "exit 1")
    assert "python3.9 is not" in error_of(machine.run(PYTHON="python3.9"))


def test_a_missing_venv_module_is_replaced_by_debians_pip_or_named(machine: Machine) -> None:
    machine.fake("apt-get", NOTE)
    machine.fake("dpkg-deb", 'exit "${NO_WHEEL:-0}"')
    assert machine.run(NO_VENV="1").returncode == 0
    assert machine.calls("apt-get")[-1].endswith(" download python3-pip-whl")
    shutil.rmtree(machine.project / ".venv")
    error = error_of(machine.run(NO_VENV="1", NO_WHEEL="1"))
    assert "ensurepip" in error
    assert "-venv" in error
