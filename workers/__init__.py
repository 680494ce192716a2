"""A pool's worker: takes a task, and runs the stages of a build with that pool's compiler.

`compilers` has the adapter of each compiler, such as TVM, TFLM or Vela, and the GPU's kernels.
It may use the packages from `prepare` down.
"""

if __name__ == "workers":  # in a clone, Python finds this folder under two names
    raise ImportError("import tinymlaas.workers: this name would load a second copy")
