"""A pool's worker: takes a task, and runs the stages of a build with that pool's compiler."""

if __name__ == "workers":  # in a clone, Python finds this folder under two names
    from importlib import import_module

    import_module("tinymlaas.former_names").alias_package(__name__)
