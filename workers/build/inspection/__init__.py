"""Reads and checks the files of a job, before anything is built."""
