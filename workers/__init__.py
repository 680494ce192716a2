"""A pool's worker: takes a task, and runs the stages of a build with that pool's compiler."""

if __name__ == "workers":  # in a clone, Python finds this folder under two names
    raise ImportError("import tinymlaas.workers: this name would load a second copy")
