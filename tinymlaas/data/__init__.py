"""Reads users' samples and recordings, and measures a model's quality on them.

`user_files` opens archives and arrays, `samples` reads tables, sound, pictures and data sets, and
`evaluate` computes metrics such as accuracy.
It may use the packages from `models` down but `broker`.
"""
