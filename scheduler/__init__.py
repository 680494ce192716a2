"""The scheduler: plans compile jobs, sends tasks to workers and picks the best candidate."""

if __name__ == "scheduler":  # in a clone, Python finds this folder under two names
    raise ImportError("import tinymlaas.scheduler: this name would load a second copy")
