"""Makes images of modules: files that devices install over the air and run in place."""
