"""RabbitMQ: queues, rights, and the connections of schedulers, workers and clients.

It may use `system` and `contract`.
"""

if __name__ == "broker":  # in a clone, Python finds this folder under two names
    raise ImportError("import tinymlaas.broker: this name would load a second copy")
