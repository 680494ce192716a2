"""The scheduler: plans compile jobs, sends tasks to workers and picks the best candidate."""

if __name__ == "scheduler":  # in a clone, Python finds this folder under two names
    from importlib import import_module

    import_module("tinymlaas.former_names").alias_package(__name__)
