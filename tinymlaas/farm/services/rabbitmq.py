"""Runs a private RabbitMQ server (Debian's package), with all its files in one folder."""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import socket
import subprocess
from collections.abc import Collection, Mapping
from pathlib import Path

from tinymlaas.broker.rights import BrokerRights, make_definitions, operator_rights
from tinymlaas.contract.errors import Failure
from tinymlaas.farm.services.private import PrivateServer
from tinymlaas.farm.services.process import NotReady, ServerProcess
from tinymlaas.farm.services.room import broker_bytes
from tinymlaas.farm.services.state import State, write_if_changed
from tinymlaas.system import files

AMQP_VARIABLE = "TINYMLAAS_AMQP_URL"
PROGRAM_VARIABLE = "TINYMLAAS_RABBITMQ_SERVER"
# Not the wrapper in /usr/sbin, which insists on becoming the user rabbitmq.
_DEBIAN_PROGRAM = "/usr/lib/rabbitmq/bin/rabbitmq-server"
_READY_SECONDS = 300.0  # on a busy machine, its start takes minutes
_DATA = "mnesia"
_COOKIE = ".erlang.cookie"

# Erlang's idle threads would spin before they sleep, which on a machine of few cores slows the
# busy ones: a start under load took 12 s with it and 9 s without.
# RabbitMQ would also bind them to processors, and make tables for a million Erlang processes.
_ERLANG_FLAGS = (
    "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none "
    "+stbt u +P 262144"
)

# If the write-ahead log of its quorum queues meets a full disk, RabbitMQ runs on but refuses every
# message for ever. This ends the server then, so that it is started again and reads its queues
# from the disk. RabbitMQ's script splits arguments at spaces, so this Erlang code has none.
HALT_ON_WRITE_ERROR = (
    "-eval spawn(fun()->true=is_pid(whereis(ra_log_wal)),monitor(process,ra_log_wal),"
    "(receive(_)->(rabbit:is_running())andalso(halt(1))end)end)"
)

# Listens on loopback alone. Limits are absolute: relative ones refer to the whole machine, not to
# our share. The consumer timeout is raised, as its default limits a compile to half an hour.
_CONFIGURATION = """\
listeners.tcp.1 = 127.0.0.1:{port}
load_definitions = {users}
loopback_users = none
log.console = true
log.console.level = warning
log.file = false
vm_memory_high_watermark.absolute = 512MB
disk_free_limit.absolute = {disk_bytes}
raft.wal_max_size_bytes = {disk_bytes}
consumer_timeout = 14400000
# Four times the farm's largest message: JSON within JSON, each character escaped.
max_message_size = 33554432
"""


class RabbitMQ(PrivateServer):
    """A private RabbitMQ; all state, messages too, is in its folder."""

    _TITLE = "the private RabbitMQ"
    _PORTS = 3  # AMQP, Erlang distribution, Erlang port mapper
    _STOP_SECONDS = 30.0

    def __init__(
        self,
        folder: Path,
        roles: Mapping[str, BrokerRights] | None = None,
        salts: Mapping[str, str] | None = None,
        former: Collection[str] = (),
    ) -> None:
        """Set the folder and the users besides the operator, by name; nothing is started.

        The `former` users, and those of the last start, cannot log in unless they are in `roles`.
        """
        super().__init__(folder, salts)
        self._roles = dict(roles or {})
        self._former = former
        # Erlang's port mapper, epmd.
        self._mapper: ServerProcess | None = None

    @property
    def url(self) -> str:
        """The AMQP URL that clients use, with user and secret.

        Raises:
            Failure: it was never started.
        """
        return self._url(self._started_state.user, self._started_state.secret)

    def url_of(self, role: str) -> str:
        """Return the AMQP URL with which one of the roles logs in.

        Raises:
            Failure: it was never started.
        """
        return self._url(role, self._secret_of(role))

    def _url(self, user: str, secret: str) -> str:
        return f"amqp://{user}:{secret}@127.0.0.1:{self._started_state.ports[0]}/%2F"

    def grant_roles(self, roles: Mapping[str, BrokerRights]) -> None:
        """Add roles to a running server, or change the rights of existing ones.

        Raises:
            Failure: the server did not accept them.
        """
        self._roles |= roles
        self._rabbitmqctl("import_definitions", str(self._write_users(self._started_state)))

    def delete_queues(self, prefixes: tuple[str, ...]) -> None:
        """Delete the queues whose names begin with one of `prefixes`, with their messages.

        Raises:
            Failure: the server did not list or delete them.
        """
        for queue in json.loads(self._rabbitmqctl("list_queues", "name", "--formatter", "json")):
            if queue["name"].startswith(prefixes):
                self._rabbitmqctl("delete_queue", queue["name"])

    def _rabbitmqctl(self, command: str, *arguments: str) -> str:
        """Run a command of rabbitmqctl, and return what it prints. Raises Failure."""
        result = self._run_rabbitmqctl(command, *arguments)
        # RabbitMQ accepts connections a moment before rabbitmqctl takes it for started.
        if result.returncode and "rabbitmqctl start_app" in result.stderr:
            self._run_rabbitmqctl("await_startup")
            result = self._run_rabbitmqctl(command, *arguments)
        if result.returncode:
            raise Failure(
                f"rabbitmqctl {command} failed: {result.stderr[-300:]}. Start the farm again; if "
                "that fails too, see RabbitMQ's log"
            )
        return result.stdout

    def _run_rabbitmqctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        amqp, distribution, mapper = self._started_state.ports
        return subprocess.run(
            [str(_find_server_program().with_name("rabbitmqctl")), *words],
            env=_environment(self._folder, amqp, distribution, mapper),
            capture_output=True,
            text=True,
            check=False,
        )

    def _write_users(self, state: State) -> Path:
        """Write the users' definitions to the file that RabbitMQ loads at start; return
        its path.
        """
        path = self._folder / "definitions.json"
        # RabbitMQ keeps a user that the definitions leave out. Deleting it once the server runs
        # would leave a moment to log in, so it gets a password that nobody knows, and no rights.
        former = sorted({*self._former, *_read_user_names(path)})
        users = {name: (secrets.token_hex(), BrokerRights()) for name in former}
        users |= {name: (self._secret_of(name), rights) for name, rights in self._roles.items()}
        definitions = make_definitions(users | {state.user: (state.secret, operator_rights())})
        files.replace(path, json.dumps(definitions).encode(), self._folder)
        return path

    @property
    def environment(self) -> dict[str, str]:
        """The variables that point clients at this server.

        Raises:
            Failure: it was never started.
        """
        return {AMQP_VARIABLE: self.url}

    def _launch(self, state: State) -> None:
        amqp, distribution, mapper = state.ports
        # The three ports are those of AMQP, of Erlang's distribution, and of its port mapper.
        program = _find_server_program()
        write_if_changed(self._folder / "enabled_plugins", "[].\n")
        _create_cookie(self._folder / _COOKIE)
        _update_queue_paths(self._folder / _DATA)
        disk_bytes = broker_bytes(shutil.disk_usage(self._folder).total)
        users = self._write_users(state)
        configuration = _CONFIGURATION.format(port=amqp, users=users, disk_bytes=disk_bytes)
        write_if_changed(self._folder / "rabbitmq.conf", configuration)
        environment = _environment(self._folder, amqp, distribution, mapper)
        if self._mapper is None or not self._mapper.running:
            # Our own, in the foreground: a port mapper that RabbitMQ starts would outlive it.
            command = ["epmd", "-address", "127.0.0.1", "-port", str(mapper)]
            self._mapper = ServerProcess("epmd", command, environment, self._folder)
            self._hold.callback(self._mapper.kill)  # it survives restarts of the server
            self._mapper.start()
        self._server = ServerProcess("rabbitmq", [str(program)], environment, self._folder)
        self._server.start()
        self._server.await_ready(lambda: _probe_connection(self.url), _READY_SECONDS)

    def _clean_up_after_stop(self) -> None:
        """Do nothing, since RabbitMQ leaves no files outside its state folder."""


def _create_cookie(path: Path) -> None:
    """Write Erlang's secret unless it is there. Erlang's own can be blank after a power cut."""
    if not path.exists() or not path.read_bytes().strip(b"\0 \n"):
        files.replace(path, secrets.token_hex(20).encode(), path.parent)


def _read_user_names(definitions_file: Path) -> list[str]:
    try:
        return [user["name"] for user in json.loads(definitions_file.read_bytes())["users"]]
    except (FileNotFoundError, ValueError):
        return []


def _find_server_program() -> Path:
    program = Path(os.environ.get(PROGRAM_VARIABLE) or _DEBIAN_PROGRAM).absolute()
    if not program.is_file():
        remedy = f"apt-get install rabbitmq-server, or name another in {PROGRAM_VARIABLE}"
        raise Failure(f"there is no {program}: {remedy}")
    return program


def _environment(folder: Path, amqp: int, distribution: int, mapper: int) -> dict[str, str]:
    """Return RabbitMQ's whole environment: ours does not leak in; it writes only in `folder`."""
    return {
        "PATH": os.environ.get("PATH", os.defpath) + ":/usr/sbin:/usr/bin:/sbin:/bin",
        "HOME": str(folder),  # the Erlang cookie
        "LANG": "C.UTF-8",
        "ERL_EPMD_PORT": str(mapper),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "RABBITMQ_NODENAME": "tinymlaas@localhost",  # the port mapper is ours: no other such node
        "RABBITMQ_NODE_PORT": str(amqp),
        "RABBITMQ_DIST_PORT": str(distribution),
        "RABBITMQ_MNESIA_BASE": str(folder / _DATA),
        "RABBITMQ_LOG_BASE": str(folder / "log"),
        "RABBITMQ_PID_FILE": str(folder / "pid"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "enabled_plugins"),
        "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
        "RABBITMQ_CONF_ENV_FILE": str(folder / "no-such-file"),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(folder / "no-such-file"),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": _ERLANG_FLAGS,
        "RABBITMQ_SERVER_START_ARGS": HALT_ON_WRITE_ERROR,
        "ERL_CRASH_DUMP_BYTES": "0",
    }


# Each quorum queue records in a file the folder that it was made in: as an Erlang string or, if the
# path is not ASCII, as a list of code points.
_DATA_DIR_SETTING = re.compile(rb'(data_dir\s*=>\s*)("(?:[^"\\]|\\.)*"|\[[0-9,\s]*\])')


def _update_queue_paths(data: Path) -> None:
    """Update the paths that the quorum queues have recorded.

    If the folder was moved, or restored to another place, RabbitMQ would look in the old one.
    """
    for file in data.glob("*/*/*/*/config"):
        queues_folder = str(file.parent.parent)
        plain = queues_folder.isascii() and queues_folder.isprintable()
        quoted = queues_folder.replace("\\", "\\\\").replace('"', '\\"')
        term = f'"{quoted}"' if plain else str([*map(ord, queues_folder)])
        old_config = file.read_bytes()
        new_config = _DATA_DIR_SETTING.sub(
            lambda setting, term=term: setting[1] + term.encode(),  # type: ignore[misc]
            old_config,
        )
        if new_config != old_config:
            files.replace(file, new_config, file.parent)


def _probe_connection(url: str) -> None:
    import pika
    import pika.exceptions

    parameters = pika.URLParameters(url)
    parameters.socket_timeout = parameters.blocked_connection_timeout = 5
    try:
        # Pika logs page-long errors of every refused connection, so try the port first.
        socket.create_connection((parameters.host, parameters.port), timeout=5).close()
        connection = pika.BlockingConnection(parameters)
        connection.channel().close()
        connection.close()
    except (pika.exceptions.AMQPError, OSError) as error:
        raise NotReady(f"{type(error).__name__} {error}".strip()) from error
