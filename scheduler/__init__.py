"""The scheduler: plans compile jobs, sends tasks to workers and picks the best candidate.

It only decides, and parses no model. It may use `contract`, `system`, `storage`, `targets`, the
formats and signatures of `module`, and the limits of `data.evaluate`.
"""

if __name__ == "scheduler":  # in a clone, Python finds this folder under two names
    raise ImportError("import tinymlaas.scheduler: this name would load a second copy")
