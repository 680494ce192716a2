"""Connects a client to a farm: a remote one over RabbitMQ, or one inside this process."""
