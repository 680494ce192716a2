"""A pool's worker: takes a task, and runs the stages of a build with that pool's compiler."""
