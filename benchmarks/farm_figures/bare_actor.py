"""Runs the reference for a stored job: a dramatiq actor that reads one object and answers with it.

    python -m benchmarks.farm_figures.bare_actor QUEUE EXCHANGE KEY

It has dramatiq's and boto3's defaults, takes its servers from a farm's variables, and runs until it
is killed.
"""

from __future__ import annotations

import os
import sys
import threading

import boto3
import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker

ACTOR = "answer"


def serve(queue: str, exchange: str, key: str) -> None:
    """Answer each message of `queue` with the object `key`, as an event on `exchange`."""
    broker = RabbitmqBroker(url=os.environ["TINYMLAAS_AMQP_URL"])
    s3 = boto3.client("s3", endpoint_url=os.environ["TINYMLAAS_S3_ENDPOINT"])

    def answer(topic: str) -> None:
        found = s3.get_object(Bucket=os.environ["TINYMLAAS_S3_BUCKET"], Key=key)
        broker.channel.basic_publish(exchange, topic, found["Body"].read())

    dramatiq.actor(answer, actor_name=ACTOR, queue_name=queue, broker=broker)
    dramatiq.Worker(broker, worker_threads=1).start()
    print("ready", flush=True)
    threading.Event().wait()


if __name__ == "__main__":
    serve(*sys.argv[1:])
