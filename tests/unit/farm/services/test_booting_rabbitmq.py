"""A private RabbitMQ accepts connections before rabbitmqctl takes it for started."""

from __future__ import annotations

from subprocess import CompletedProcess

from tinymlaas.farm.services.rabbitmq import RabbitMQ

# As RabbitMQ 3.10 answers on a busy machine.
NOT_STARTED = (
    "Error: this command requires the 'rabbit' app to be running on the target node. "
    "Start it with 'rabbitmqctl start_app'."
)


def test_a_command_waits_for_the_end_of_the_boot(tmp_path, monkeypatch):
    commands = []

    def run(_, command, *arguments):
        commands.append(command)
        if "await_startup" not in commands:
            return CompletedProcess(command, 64, "", NOT_STARTED)
        return CompletedProcess(command, 0, '[{"name": "rival.jobs"}]', "")

    monkeypatch.setattr(RabbitMQ, "_run_rabbitmqctl", run)
    RabbitMQ(tmp_path).delete_queues(("rival.",))
    assert commands == ["list_queues", "await_startup", "list_queues", "delete_queue"]
