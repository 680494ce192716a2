"""RabbitMQ: queues, rights, and the connections of schedulers, workers and clients."""
