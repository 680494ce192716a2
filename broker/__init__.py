"""RabbitMQ: queues, rights, and the connections of schedulers, workers and clients."""

if __name__ == "broker":  # in a clone, Python finds this folder under two names
    from importlib import import_module

    import_module("tinymlaas.former_names").alias_package(__name__)
