"""A client and the commands get their answers from a farm of which one broker is gone."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.integration.client.amqp.command_desk import (
    Desk,
    desk,  # noqa: F401
)
from tests.integration.client.amqp.farms import SECONDS, Place, submit
from tests.support.faulty_node import FAULTS, FaultyNode
from tests.support.stub_compiler import FAST
from tinymlaas import Client
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.system.settings import farm_from_environment


@pytest.mark.wide("silent-queue")
@pytest.mark.parametrize("question", ["queue", "status"])
@pytest.mark.parametrize("fault", ["silent", "resets", "hangs-on-queues"])
def test_question_is_repeated_when_its_answer_is_lost_with_the_node(
    place: Place, fault: str, question: str
) -> None:
    settings = farm_from_environment()
    with FaultyNode(settings.amqp_url) as node:
        both = replace(settings, amqp_url=f"{node.url},{settings.amqp_url}")
        with Client(both) as client:
            job = submit(client, f"lost_{question}_{FAULTS.index(fault)}", 600_000)
            assert client.queue(SECONDS).scheduler
            node.fail(fault)
            if question == "queue":
                assert client.queue(SECONDS).scheduler
            else:
                assert not client.status(job.id, timeout=SECONDS).final
            job.cancel()
            assert job.result(SECONDS).status is JobState.CANCELLED


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_commands_work_behind_a_first_node_that_is_gone(
    desk: Desk,  # noqa: F811
    fault: str,
) -> None:
    job, direct = desk.submit(f"behind_{FAULTS.index(fault)}", 0), desk.place.running.amqp_url
    submitting = ("submit", desk.model, "--board", FAST, "--compiler", "stub", "--name", "behind")
    for command in (("queue",), ("status", job), submitting):
        with FaultyNode(direct, fault) as node:
            ran = desk(*command, TINYMLAAS_AMQP_URL=f"{node.url},{direct}")
        assert ran.status == 0, ran.err
